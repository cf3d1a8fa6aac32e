package connect

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
)

// So that the tests of the commands need not wait.
func init() { rejectionTimeout = time.Millisecond }

// TestRejectionIsRepeatedEveryMinute: a command that keeps trying neither falls silent nor floods
// its log. Only rejected logins in a row make it give up.
func TestRejectionIsRepeatedEveryMinute(t *testing.T) {
	t.Parallel()
	start := time.Now()
	for _, err := range []error{natsgo.ErrAuthorization, &net.OpError{Op: "remote error", Err: errors.New("tls: expired certificate")}} {
		var out strings.Builder
		r := &rejections{reporter: NewReporter("run", &out)}
		for s := range 150 {
			r.noteFailure(err, start.Add(time.Duration(s)*time.Second))
		}
		if got := strings.Count(out.String(), "cannot reconnect: "+err.Error()); got != 3 {
			t.Errorf("warnings in 150 s = %d, want 3:\n%s", got, &out)
		}
	}

	var reason error
	r := &rejections{reporter: NewReporter("sync", io.Discard), giveUp: func(err error) { reason = err }}
	r.noteFailure(natsgo.ErrAuthorization, start)
	r.noteFailure(io.EOF, start.Add(time.Hour))
	r.noteSuccess()
	r.noteFailure(natsgo.ErrAuthorization, start.Add(2*time.Hour))
	if reason != nil {
		t.Errorf("gave up after an outage or a successful login: %v", reason)
	}
	r.noteFailure(natsgo.ErrAuthorization, start.Add(2*time.Hour+rejectionTimeout))
	if reason == nil {
		t.Error("did not give up after the rejection timeout")
	}
}

// TestPipedPasswordCannotChange: a command does not wait for a new password in a pipe that it has
// already read.
func TestPipedPasswordCannotChange(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fmt.Fprintln(w, "secret")
	w.Close()
	c := ServerFlags{User: "app", PasswordFile: fmt.Sprint("/dev/fd/", r.Fd())}
	defer pipedPasswords.Delete(c.PasswordFile)
	for range 2 {
		if got, err := ReadPassword(c.PasswordFile); got != "secret" {
			t.Fatalf("ReadPassword = %q, %v, want secret", got, err)
		}
	}
	if got := c.credentialsFile(); got != "" {
		t.Errorf("credentialsFile = %q, want none", got)
	}
}

// TestReconnectDoesNotAdviseAgainstTLS: behind a balancer, a command also tries the nodes' own
// addresses, which lack TLS.
func TestReconnectDoesNotAdviseAgainstTLS(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	r := &rejections{reporter: NewReporter("sync", &out)}
	r.noteFailure(tls.RecordHeaderError{Msg: "first record does not look like a TLS handshake"}, time.Now())
	if got := out.String(); strings.Contains(got, "omit") || !strings.Contains(got, "--no-advertise") {
		t.Errorf("warning = %q, want the advice to set --no-advertise", got)
	}
}
