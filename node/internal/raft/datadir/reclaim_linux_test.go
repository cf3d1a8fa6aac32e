package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

// The next segment or snapshot may need the space.
func TestNearlyFullDiskGetsItsSpaceImmediately(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 1<<20)
	r := Reclaimer{Shrink: func(*os.File) { <-t.Context().Done() }}
	path := filepath.Join(disk.Dir, "segment")
	for i := range 2 {
		if err := os.WriteFile(path, make([]byte, 700<<10), 0o600); err != nil {
			t.Fatalf("file %d: %v", i+1, err)
		}
		if err := r.Delete(path, func() error { return os.Remove(path) }); err != nil {
			t.Fatal(err)
		}
	}
}
