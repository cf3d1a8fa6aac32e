package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/document/documenttest"
	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// sample is a random document, whose keys are under prefix.
type sample struct {
	Format string
	Equal  func(a, b []byte) bool // also in their order
	prefix string
	data   []byte
}

// samples returns the first documents of each format that have several keys.
func samples(t *testing.T, perFormat int) (all []sample) {
	for i, library := range documenttest.Libraries {
		for seed := uint64(0); len(all) < (i+1)*perFormat; seed++ {
			data, ok := library.Random(seed)
			file, err := keyfile.Codec{Format: keyfile.Format(library.Format)}.Decode(data)
			if ok && err != nil && !documenttest.IsRejectedOnPurpose(err) {
				t.Fatalf("seed %d: %v in\n%s", seed, err, data)
			}
			if ok && len(file.Entries) >= 5 {
				all = append(all, sample{library.Format, library.EqualInOrder, fmt.Sprintf("docs.%s%d", library.Format, seed), data})
			}
		}
	}
	return append(all,
		sample{"env", bytes.Equal, "docs.env", []byte("PORT=80\nHOST=a\nZONE=b\nDEBUG=1\n")},
		sample{"properties", bytes.Equal, "docs.properties", []byte("web.port=80\ndb.host=a\nweb.host=b\napp=1\n")})
}

// TestImportedDocumentsComeBack: a random document is equal to what every reader writes, in the same
// order, wherever its keys have been in between.
func TestImportedDocumentsComeBack(t *testing.T) {
	dir, all := t.TempDir(), samples(t, 8)
	start := func() *node.Node {
		n := nodetest.Start(t, func(c *node.Config) { c.InMemory, c.DataDir = false, filepath.Join(dir, "data") })
		t.Setenv("NATS_URL", n.NATSURL())
		return n
	}
	check := func(when string, read func(sample) string) {
		t.Helper()
		for _, s := range all {
			if got := read(s); !s.Equal(s.data, []byte(got)) {
				t.Fatalf("%s, %s is\n%s\nwant\n%s", when, s.prefix, got, s.data)
			}
		}
	}
	export := func(s sample) string {
		out, _ := program(t, cli.OK, "export", s.prefix+".>", "--format", s.Format)
		return out
	}
	// checkMirror opens a mirror with a cache file, and writes its keys as sync would.
	checkMirror := func(when string) {
		t.Helper()
		c, err := nats.Dial(t.Context(), os.Getenv("NATS_URL"), nats.AllowOffline())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		m, err := nats.OpenMirror(t.Context(), c, "docs.>", func(*fanout.State) error { return nil }, nats.MirrorOptions{Cache: filepath.Join(dir, "cache")})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		check(when, func(s sample) string {
			entries := follow.Entries(mirror.One(s.prefix+".>"), m.State())
			entries = slices.DeleteFunc(entries, func(e keyfile.Entry) bool { return !strings.HasPrefix(e.Stored, s.prefix+".") })
			data, err := keyfile.Codec{Format: keyfile.Format(s.Format)}.Encode(entries)
			if err != nil {
				t.Fatal(err)
			}
			return string(data)
		})
	}

	n := start()
	syncing, stopSyncs := context.WithCancel(t.Context())
	var syncs sync.WaitGroup
	defer syncs.Wait()
	defer stopSyncs()
	for _, s := range all {
		live := filepath.Join(dir, s.prefix+"."+s.Format)
		syncs.Go(func() {
			dispatch(syncing, []string{"sync", s.prefix + ".>", live, "--allow-empty"}, io.Discard, io.Discard)
		})
		wait.Eventually(t, "sync has started", func() bool { _, err := os.Stat(live); return err == nil })
		program(t, cli.OK, "import", clitest.TempFile(t, "in."+s.Format, string(s.data)), "--prefix", s.prefix)
		wait.Eventually(t, "sync has written "+s.prefix, func() bool { return s.Equal(s.data, []byte(clitest.ReadFile(live))) })
	}
	stopSyncs()
	syncs.Wait()
	check("in an export", export)
	checkMirror("in a mirror")

	backup := filepath.Join(dir, "backup")
	program(t, cli.OK, "backup", backup, "--http", n.HTTPURL())
	imported, _ := program(t, cli.OK, "put", "other", "1")
	for _, command := range [][]string{
		{"revert", "docs.>", "--to", strings.TrimSpace(imported)},
		{"restore", backup, "--only", "docs.>", "--http", n.HTTPURL()},
		{"restore", backup, "--http", n.HTTPURL()},
	} {
		program(t, cli.OK, "delete", "--all", "docs.>")
		program(t, cli.OK, command...)
		check(fmt.Sprint("after ", command), export)
	}

	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	checkMirror("in a cache file during an outage")
	start()
	check("after a restart", export)
}
