package datadir

import (
	"os"
	"path/filepath"
	"testing"
)

// TestSaveRecreatesDeletedRecord: if the record was deleted, a clean shutdown writes it again, even
// if nothing has changed.
func TestSaveRecreatesDeletedRecord(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "announced")
	a := Published{now: Position{Cluster: "c", Term: 2, Revision: 10}}
	for range 2 {
		if err := a.Save(path, true); err != nil {
			t.Fatal(err)
		}
		var again Published
		if err := again.Load(path); err != nil || again.now != a.now {
			t.Fatalf("the record is %+v, %v; want %+v", again.now, err, a.now)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPublishedPositionOnlyAdvances(t *testing.T) {
	t.Parallel()
	var a Published
	if _, ok := a.Get(); ok {
		t.Fatal("an empty record has a position")
	}
	for _, c := range []struct{ note, want Position }{
		{Position{"c", 2, 10}, Position{"c", 2, 10}},
		{Position{"c", 2, 12}, Position{"c", 2, 12}},
		{Position{"c", 2, 11}, Position{"c", 2, 12}}, // late
		{Position{"c", 1, 20}, Position{"c", 2, 12}}, // from a leader that has not noticed the new term
		{Position{"c", 3, 11}, Position{"c", 3, 12}}, // the new leader does not know yet how far events were published
		{Position{"c", 2, 13}, Position{"c", 3, 12}},
		{Position{"d", 4, 5}, Position{"d", 4, 5}},
	} {
		a.Note(c.note)
		if got, _ := a.Get(); got != c.want {
			t.Errorf("after %+v the record is %+v; want %+v", c.note, got, c.want)
		}
	}
	a.Forget()
	if got, ok := a.Get(); ok {
		t.Errorf("the record is %+v after Forget, want none", got)
	}
}
