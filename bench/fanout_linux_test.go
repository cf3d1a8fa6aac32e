package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestMissingPeerIsSkipped: the other rows are still measured, and a goal that needs the peer is
// not judged.
func TestMissingPeerIsSkipped(t *testing.T) {
	peer := &oneKey.rows[len(oneKey.rows)-1]
	defer func(needs string) { peer.needs = needs }(peer.needs)
	peer.needs = filepath.Join(t.TempDir(), "absent")
	code, stdout, stderr := runBench(t, measures, "--tiny", "--strict", "--dir", t.TempDir(), "--store", peer.name, "fanout-3500-2-cpu")
	if want := fmt.Sprintf("bench: fanout-3500: skipping nchan, because %s is not installed\n", peer.needs); code != exitOK || stderr != want {
		t.Errorf("exit %d, standard error %q; want 0, %q", code, stderr, want)
	}
	if !strings.Contains(stdout, watchcast.name) || strings.Contains(stdout, peer.name) {
		t.Errorf("want a row for %s, and none for %s; got:\n%s", watchcast.name, peer.name, stdout)
	}
}

// TestBaseline checks that each row runs the binary in its own directory, and that the goals
// compare the two.
func TestBaseline(t *testing.T) {
	t.Parallel()
	binary, err := watchcastBinary()
	if err != nil {
		t.Fatal(err)
	}
	dirs := []string{t.TempDir(), t.TempDir()}
	for _, dir := range dirs {
		script := fmt.Appendf(nil, "#!/bin/sh\necho started >>%q/starts\nexec %q \"$@\"\n", dir, binary)
		syscall.ForkLock.RLock() // a child of another test would keep the script open for writing
		err := os.WriteFile(filepath.Join(dir, "watchcast"), script, 0o700)
		syscall.ForkLock.RUnlock()
		if err != nil {
			t.Fatal(err)
		}
	}
	code, stdout, stderr := runBench(t, measures, "--tiny", "--dir", t.TempDir(), "--bin", dirs[0], "--baseline", dirs[1], "fanout-10-500-cpu")
	if code != exitOK || stderr != "" || !strings.Contains(stdout, " x Baseline, goal") {
		t.Errorf("exit %d, standard error %q; want 0 and a ratio to the baseline in:\n%s", code, stderr, stdout)
	}
	for _, dir := range dirs {
		if starts, err := os.ReadFile(filepath.Join(dir, "starts")); string(starts) != "started\n" {
			t.Errorf("%s logged %q (%v); want one start", dir, starts, err)
		}
	}
}
