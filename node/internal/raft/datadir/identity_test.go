package datadir

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestIdentitySurvivesRestart: the record is persistent. An unreadable record, or another node's,
// is rejected and not overwritten.
func TestIdentitySurvivesRestart(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "identity")
	first, err := OpenIdentityFile(path, "n1")
	if err != nil {
		t.Fatal(err)
	}
	for _, cluster := range []string{"A", "B"} {
		if err := first.Learn(cluster); err != nil {
			t.Fatal(err)
		}
	}
	again, err := OpenIdentityFile(path, "n1")
	if err != nil || again.Get() != first.Get() || again.Get().Cluster != "A" || again.Get().Directory == "" {
		t.Errorf("read again: %+v, %v; want %+v of cluster A", again.Get(), err, first.Get())
	}
	_, err = OpenIdentityFile(path, "n2")
	errstest.OneLine(t, err, errs.ErrDataDir, path, `"n1"`, `"n2"`)
	for _, garbage := range []string{"", "{", `{"node":"n1"}`, "\x00\x00"} {
		if err := os.WriteFile(path, []byte(garbage), 0o640); err != nil {
			t.Fatal(err)
		}
		_, err := OpenIdentityFile(path, "n1")
		errstest.OneLine(t, err, errs.ErrCorrupt, path, "delete this one file")
		if left, err := os.ReadFile(path); err != nil || !bytes.Equal(left, []byte(garbage)) {
			t.Errorf("%q was changed to %q, %v", garbage, left, err)
		}
	}
}
