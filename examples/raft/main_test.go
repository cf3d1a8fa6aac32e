package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// TestMain makes the test binary behave like the example if RUN_EXAMPLE is set.
func TestMain(m *testing.M) {
	if os.Getenv("RUN_EXAMPLE") != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestRaft(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "RUN_EXAMPLE=1")
	out, err := proctest.CombinedOutput(cmd)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	const want = `in the process: put service.db "10.0.0.1"
over NATS:      put service.db "10.0.0.1"
in the process: put service.web "10.0.0.2"
over NATS:      put service.web "10.0.0.2"
in the process: delete service.db ""
over NATS:      delete service.db ""
the leader stops
in the process: put service.db "10.0.0.3"
over NATS:      put service.db "10.0.0.3"
`
	if string(out) != want {
		t.Errorf("printed:\n%s\nwant:\n%s", out, want)
	}
}

// TestStateMachineIsUnchanged checks that the state machine itself does not use Watchcast.
func TestStateMachineIsUnchanged(t *testing.T) {
	source, err := os.ReadFile("registry.go")
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(source), "github.com/watchcast") {
		t.Error("the state machine uses Watchcast")
	}
}
