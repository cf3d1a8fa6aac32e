package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// TestMissingPeerIsSkipped: the other rows are still measured, and a goal that needs the peer is
// not judged.
func TestMissingPeerIsSkipped(t *testing.T) {
	peer := &fanoutSystems[len(fanoutSystems)-1]
	defer func(needs string) { peer.needs = needs }(peer.needs)
	peer.needs = filepath.Join(t.TempDir(), "absent")
	code, stdout, stderr := runBench(t, measures, "--tiny", "--strict", "--dir", t.TempDir(), "--store", peer.name, "--store", fanoutHTTP.name, "fanout-1000-50-cpu")
	if want := fmt.Sprintf("bench: fanout-1000: skipping nchan, because %s is not installed\n", peer.needs); code != exitOK || stderr != want {
		t.Errorf("exit %d, standard error %q; want 0, %q", code, stderr, want)
	}
	if !strings.Contains(stdout, fanoutHTTP.name) || strings.Contains(stdout, peer.name) {
		t.Errorf("want a row for %s, and none for %s; got:\n%s", fanoutHTTP.name, peer.name, stdout)
	}
}
