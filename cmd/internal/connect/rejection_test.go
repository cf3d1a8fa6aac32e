package connect

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
)

// So that the tests of the commands need not wait.
func init() { rejectionTimeout = time.Millisecond }

// TestRejectionIsRepeatedEveryMinute: a command that keeps trying neither falls silent nor floods its log. Only rejected
// logins in a row make it give up.
func TestRejectionIsRepeatedEveryMinute(t *testing.T) {
	t.Parallel()
	start := time.Now()
	for _, err := range []error{natsgo.ErrAuthorization, errors.New("remote error: tls: expired certificate")} {
		var out strings.Builder
		r := &rejections{reporter: NewReporter("run", &out)}
		for s := range 150 {
			r.failed(err, start.Add(time.Duration(s)*time.Second))
		}
		if got := strings.Count(out.String(), "cannot reconnect: "+err.Error()); got != 3 {
			t.Errorf("warnings in 150 s = %d, want 3:\n%s", got, &out)
		}
	}

	var reason error
	r := &rejections{reporter: NewReporter("sync", io.Discard), giveUp: func(err error) { reason = err }}
	r.failed(natsgo.ErrAuthorization, start)
	r.failed(io.EOF, start.Add(time.Hour))
	r.connected()
	if r.failed(natsgo.ErrAuthorization, start.Add(2*time.Hour)); reason != nil {
		t.Errorf("gave up after an outage or a successful login: %v", reason)
	}
	if r.failed(natsgo.ErrAuthorization, start.Add(2*time.Hour+rejectionTimeout)); reason == nil {
		t.Error("did not give up")
	}
}
