package fsm

import (
	"errors"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

func putBlank(key string) Command {
	c := put(key, "").as(form.JSON, form.Plain)
	c.SetBlank(true)
	return c
}

func withFormat7(t *testing.T) *machine {
	m := newMachine(t, 64)
	m.must(t, Command{Op: CommandInit, Cluster: testCluster, Format: FormFormat})
	return m
}

// TestNullPassesOnNoType: logs of format 7 replay under their own rule.
func TestNullPassesOnNoType(t *testing.T) {
	m := withFormat7(t)
	check := func(null Command, want form.Type) {
		t.Helper()
		m.must(t, null, put("tag", "1.20"))
		if e, _ := m.Get("tag"); e.Form() != (form.Form{Type: want, Spelling: form.Plain}) {
			t.Errorf("in format %d, a put over %+v has the form %+v, want the type %q", m.Format(), null, e.Form(), want)
		}
	}
	check(put("tag", "").as(form.JSON, form.Plain), form.JSON)
	m.must(t, Command{Op: CommandUpgrade, Format: ResumeFormat})
	check(put("tag", "").as(form.JSON, form.Plain), 0)
	check(put("tag", "null\n").as(form.JSON, form.Plain), 0)
	check(putBlank("tag"), 0)
	check(put("tag", "null").as(form.String, form.Plain), form.String)
}

func TestBackupKeepsBlanks(t *testing.T) {
	m, blank := withHistory(t, 5, 1<<20), putBlank("db")
	m.must(t, blank, put("db", "").as(form.JSON, 0), batchOf(blank))
	versions, err := m.reloaded(t).History("db")
	if err != nil || len(versions) != 3 || !versions[0].IsBlank() || versions[1].IsBlank() || !versions[2].IsBlank() {
		t.Errorf("the history is %+v, %v; want a blank, a null and a blank", versions, err)
	}
}

func putAt(p form.Place) Command {
	c := put("db", "").as(form.JSON, form.Plain)
	c.SetPlace(p)
	return c
}

// TestEditKeepsThePlace: also through a backup, and a change of the place alone is a version.
func TestEditKeepsThePlace(t *testing.T) {
	m := withHistory(t, 10, 1<<20)
	m.must(t, putAt(7), put("db", "1"), batchOf(putAt(form.WholeFile)), putAt(form.MaxRank), putAt(form.NoPlace))
	versions, err := m.reloaded(t).History("db")
	var got []form.Place
	for _, v := range versions {
		got = append(got, v.Place())
	}
	if want := []form.Place{0, form.MaxRank, form.WholeFile, 7, 7}; err != nil || !slices.Equal(got, want) {
		t.Errorf("the versions have the places %v, %v; want %v", got, err, want)
	}
}

func TestLayoutNeedsFormat8(t *testing.T) {
	m := withFormat7(t)
	for _, c := range []Command{putBlank("db"), batchOf(putBlank("db")), putAt(1), batchOf(putAt(form.WholeFile))} {
		if err := m.do(c).Err; !errors.Is(err, ErrOldFormat) {
			t.Errorf("%+v returned %v, want ErrOldFormat", c, err)
		}
	}
}
