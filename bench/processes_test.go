package main

import (
	"os/exec"
	"strings"
	"testing"
)

// TestMemberEnds checks that ready returns at once if the process has ended, with its last
// output as the reason.
func TestMemberEnds(t *testing.T) {
	m := &member{id: "n1", health: "http://127.0.0.1:1/", command: func() *exec.Cmd {
		return exec.Command("/bin/sh", "-c", "for i in 1 2 3 4; do echo line $i >&2; done; echo 'node: no room' >&2; exit 3")
	}}
	if err := m.start(); err != nil {
		t.Fatal(err)
	}
	err := m.ready(t.Context())
	if want := `n1 has ended (exit status 3); its last output is "line 3; line 4; node: no room"`; err == nil || err.Error() != want {
		t.Errorf("%v; want %s", err, want)
	}
	m.kill() // has no effect, because the process has ended
	m.wait()
}

// TestTail checks that tail keeps only the end of the output, however it is split into writes.
func TestTail(t *testing.T) {
	var said tail
	for range tailSize {
		said.Write([]byte("0123456789"))
	}
	said.Write([]byte("\nlast"))
	if got := said.String(); len(got) > tailSize+len("; ") || !strings.HasSuffix(got, "789; last") {
		t.Errorf("%d bytes were kept, ending with %q", len(got), got[len(got)-20:])
	}
	said.Write([]byte(" line\n"))
	if !strings.HasSuffix(said.String(), "; last line") {
		t.Errorf("the output is %q", said.String())
	}
}
