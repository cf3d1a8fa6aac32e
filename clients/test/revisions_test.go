//go:build clients

package clients_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/watchcast/watchcast/fsm"
)

// TestRevisionsCross32Bits: conditional writes, mirrors and locks keep working in an old cluster.
func TestRevisionsCross32Bits(t *testing.T) {
	t.Parallel()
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
		revisions = append(revisions, result[entry](writer, "get", "app.n").Revision)
		for _, d := range drivers {
			d.awaitState(values{"app.n": strconv.Itoa(i + 1)})
		}
	}
	if first, last := revisions[0], revisions[increments-1]; first >= boundary || last <= boundary || last-first != increments-1 {
		t.Errorf("the revisions are %v, want consecutive ones around 2^32", revisions)
	}
	for _, d := range drivers {
		d.do("lock", d.key("job"), longTTL)
	}
}
