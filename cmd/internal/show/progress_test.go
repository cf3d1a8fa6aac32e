package show

import (
	"bytes"
	"testing"
	"testing/synctest"
)

// On a terminal, progress takes one line that is erased at the end. Elsewhere it prints nothing.
func TestProgress(t *testing.T) { synctest.Test(t, testProgress) }

func testProgress(t *testing.T) {
	var out bytes.Buffer
	p := &Progress{w: &out}
	p.Show("%d keys", 1)
	p.Show("%d keys", 2) // within progressInterval, so it is not shown
	p.End()
	p.End()
	if want := "\r1 keys\x1b[K\r\x1b[K"; out.String() != want {
		t.Errorf("printed %q, want %q", &out, want)
	}
	out.Reset()
	p = NewProgress(&out)
	p.next = p.next.Add(-2 * progressDelay)
	p.Show("%d keys", 1)
	p.End()
	if out.Len() > 0 {
		t.Errorf("printed %q without a terminal, want nothing", &out)
	}
}
