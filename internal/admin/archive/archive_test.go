package archive

import (
	"testing"
	"time"
)

// TestNames: a name encodes all of a backup's metadata, and its time is never before the last
// change.
func TestNames(t *testing.T) {
	t.Parallel()
	captured := time.Date(2026, 12, 21, 11, 3, 0, 1, time.FixedZone("", 3600))
	b := New("6b3f1c2e-0b1d-4f6e-9a53-0d0c8a7f2b11", 1201, captured)
	if want := "watchcast-2026-12-21T10-03-01Z-6b3f1c2e-r1201.backup"; b.Name() != want {
		t.Errorf("the name is %s; want %s", b.Name(), want)
	}
	if again, ok := Parse(b.Name()); !ok || again != b {
		t.Errorf("the name tells %+v, %v; want %+v", again, ok, b)
	}
	for _, name := range []string{
		"state.backup", ".watchcast-6b3f1c2e-n1.part", "keep-" + b.Name(), b.Name() + ".gz",
		"watchcast-2026-13-21T10-03-01Z-6b3f1c2e-r1201.backup", "watchcast-2026-12-21T10-03-01Z-6b3f1c2e-r99999999999999999999.backup",
	} {
		if b, ok := Parse(name); ok {
			t.Errorf("%s counts as %+v", name, b)
		}
	}
}
