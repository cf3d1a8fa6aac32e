//go:build clients

package clients_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestRevisionsCross32Bits: conditional writes, mirrors and locks keep working in an old cluster.
func TestRevisionsCross32Bits(t *testing.T) {
	t.Parallel()
	wait.Retry(t, func() error { return cross32Bits(t) })
}

// cross32Bits increments a counter while a new cluster's revision passes 2^32. A client's retry
// uses up a revision, so there may be gaps. It returns an error only if the counter never had the
// revision 2^32, whose lower 32 bits mean that a key does not exist.
func cross32Bits(t *testing.T) error {
	const boundary = 1 << 32
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, file := startCluster(t, 1), filepath.Join(t.TempDir(), "backup")
	drivers := c.connectAll(t)
	drivers[0].do("batch", values{"app.n": "0"})
	run(t, ".", watchcast(t), "backup", file, "--http", c[0].http)
	data, err := os.ReadFile(file)
	must(err)
	backup, err := fsm.ReadBackup(bytes.NewReader(data))
	must(err)
	must(backup.MoveTo(backup.Info().Cluster, boundary-12))
	var aged bytes.Buffer
	_, err = backup.WriteTo(&aged)
	must(err)
	must(os.WriteFile(file, aged.Bytes(), 0o600))
	run(t, ".", watchcast(t), "restore", file, "--http", c[0].http)

	for _, d := range drivers {
		d.do("mirror", "app.>")
	}
	const increments = 24
	var revisions []uint64
	for i := range increments {
		writer := drivers[i%len(drivers)]
		writer.increment("app.n")
		var stored struct{ Revision uint64 }
		wait.Eventually(t, "the node lists the counter", func() bool { return c[0].get("/v1/kv?match=app.n", &stored) })
		if got := result[entry](writer, "get", "app.n").Revision; got != stored.Revision {
			t.Fatalf("%s reads the revision %d, want %d", writer.language, got, stored.Revision)
		}
		if i > 0 && stored.Revision <= revisions[i-1] {
			t.Fatalf("the revision %d follows %v, want a higher one", stored.Revision, revisions)
		}
		revisions = append(revisions, stored.Revision)
		for _, d := range drivers {
			d.awaitState(values{"app.n": strconv.Itoa(i + 1)})
		}
	}
	for _, d := range drivers {
		d.do("lock", d.key("job"), longTTL)
	}
	if i := slices.Index(revisions, boundary); i <= 0 || i == increments-1 {
		return fmt.Errorf("the revisions are %v, want 2^32 and some on each side", revisions)
	}
	return nil
}
