package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestMain makes the test binary behave like the example if RUN_EXAMPLE is set.
func TestMain(m *testing.M) {
	if os.Getenv("RUN_EXAMPLE") != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func example(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = append(os.Environ(), "RUN_EXAMPLE=1")
	return cmd
}

// started starts the example with the URL of a broker. It returns its output, too.
func started(t *testing.T, ctx context.Context, url string) (cmd *exec.Cmd, lines *bufio.Scanner, stderr *bytes.Buffer) {
	t.Helper()
	cmd, stderr = example(ctx, url), new(bytes.Buffer)
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd, bufio.NewScanner(stdout), stderr
}

// TestSubscribe runs the example against a node and changes a key.
func TestSubscribe(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // the test takes a second
	defer cancel()
	n := nodetest.Start(t)

	cmd, lines, stderr := started(t, ctx, n.NATSURL())
	expect := func(want string) {
		t.Helper()
		if !lines.Scan() || lines.Text() != want {
			t.Fatalf("printed %q; want %q; on standard error:\n%s", lines.Text(), want, stderr)
		}
	}
	expect("subscribed to watch.> at " + n.NATSURL())
	put, err := n.Put(ctx, "app.color", []byte("dark blue"))
	if err != nil {
		t.Fatal(err)
	}
	expect(fmt.Sprintf(`watch.app.color put %d "dark blue"`, put))
	deleted, err := n.Delete(ctx, "app.color")
	if err != nil {
		t.Fatal(err)
	}
	expect(fmt.Sprintf(`watch.app.color delete %d ""`, deleted))

	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if lines.Scan() {
		t.Errorf("printed %q too", lines.Text())
	}
	if err := proctest.Wait(t, cmd); err != nil {
		t.Errorf("%v; on standard error:\n%s", err, stderr)
	}
}

// TestSubscribeRefused checks that the program ends with an error if the broker refuses it when
// it reconnects, because users were configured meanwhile.
func TestSubscribeRefused(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // the test takes some seconds
	defer cancel()
	open, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true})
	if err != nil {
		t.Fatal(err)
	}
	open.Start()
	defer open.Shutdown()
	cmd, lines, stderr := started(t, ctx, open.ClientURL())
	if !lines.Scan() {
		t.Fatalf("printed nothing; on standard error:\n%s", stderr)
	}
	if err := open.ReloadOptions(&server.Options{Host: "127.0.0.1", Port: open.Addr().(*net.TCPAddr).Port, NoSigs: true, Authorization: "secret"}); err != nil {
		t.Fatal(err)
	}
	err = proctest.Wait(t, cmd)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 || !strings.Contains(stderr.String(), "closed") {
		t.Errorf("%v; on standard error:\n%s", err, stderr)
	}
}

// TestSubscribeUsage checks that the program prints its usage if it gets no arguments.
func TestSubscribeUsage(t *testing.T) {
	out, err := proctest.CombinedOutput(example(t.Context()))
	exit, ok := err.(*exec.ExitError)
	if !ok || exit.ExitCode() != 2 || string(out) != "usage: subscribe URL\n" {
		t.Errorf("%v: %s", err, out)
	}
}

// TestSubscribePrintsNoToken covers a URL that works, and one that is malformed.
func TestSubscribePrintsNoToken(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // the test takes a second
	defer cancel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.Authorization = "secret" })
	cmd, lines, stderr := started(t, ctx, "nats://secret@"+broker.Addr().String())
	lines.Scan()
	cancel()
	cmd.Wait() // reports the kill
	if want := "subscribed to watch.> at nats://" + broker.Addr().String(); lines.Text() != want {
		t.Errorf("printed %q; want %q; on standard error:\n%s", lines.Text(), want, stderr)
	}
	if err := run(t.Context(), "nats://app:secret/x@"+broker.Addr().String()); err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("error = %v; want one without the password", err)
	}
}
