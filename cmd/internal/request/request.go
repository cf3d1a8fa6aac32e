package request

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

// Request holds the flags that all commands which send requests and exit share.
type Request struct {
	JSON    bool          `name:"json" help:"Print JSON."`
	Timeout time.Duration `placeholder:"TIME" default:"10s" help:"Timeout for the whole request, including retries while there is no leader (default: ${default})."`
	connect.SubjectFlags
	connect.ContextFlags

	Watches bool `kong:"-"` // the command also needs events

	// Set by Send.
	Session         *connect.Session `kong:"-"`
	connectionFlags []string         // for commands that this one suggests
}

// Send connects, calls do with a client, reports an error, and returns the exit code.
func (r *Request) Send(ctx context.Context, name string, stderr io.Writer, do func(*nats.Client) error) int {
	defer connect.IgnoreRepeatedSignals()()
	return connect.Interruptible(ctx, connect.StopTimeout, cli.Failed, func() int {
		err := r.try(ctx, name, stderr, do)
		rejection, ok := errors.AsType[*nats.Error](err)
		switch {
		case ctx.Err() != nil && !errors.As(err, new(partialError)):
			fmt.Fprintf(stderr, "%s: interrupted before a reply arrived\n", name)
			return cli.Failed
		case !ok:
			return connect.ExitCode(name, err, stderr)
		}
		fmt.Fprintf(stderr, "%s: %s\n", name, rejection.Description)
		return ExitCode(rejection)
	})
}

// ExitCode returns the exit code of a command whose request was rejected.
func ExitCode(rejection *nats.Error) int {
	switch rejection.Code {
	case nats.CodeNotFound:
		return cli.NotFound
	case nats.CodeConflict:
		return cli.Conflict
	case nats.CodeBadRequest, nats.CodeTooLarge:
		return cli.Usage
	}
	return cli.Failed
}

func (r *Request) try(ctx context.Context, name string, stderr io.Writer, do func(*nats.Client) error) error {
	r.connectionFlags = r.Words(r.SubjectFlags)
	if err := r.Locate(); err != nil {
		return connect.UsageErrorf("%w", err)
	}
	reporter := connect.NewReporter(name, stderr)
	r.ConnectTimeout = r.Timeout
	subjects := r.SubjectFlags
	if !r.Watches {
		subjects = r.WithoutEvents()
	}
	client, err := connect.Open(r.ServerFlags, subjects, reporter, nats.ClientOptions{Timeout: r.Timeout})
	if err != nil {
		return err
	}
	defer client.Close()
	if r.Verbose {
		reporter.Printf("connected to %s", client.URL)
	}
	r.Session = client
	return client.Explain(ctx, do(client.Client))
}

// Partial marks an error whose text already reports an interruption, so that [Request.Send] prints it.
func Partial(err error) error { return partialError{err} }

type partialError struct{ error }

// PartialFailure returns the error for a command that stopped after n changes. what completes the
// phrase, as in "3 deleted".
func PartialFailure(ctx context.Context, n int, what string, err error) error {
	reason := connect.ErrorText(err)
	switch rejection, coded := errors.AsType[*nats.Error](err); {
	case ctx.Err() != nil:
		reason = "interrupted"
	case n == 0:
		return err
	case coded:
		reason = rejection.Description
	}
	return Partial(fmt.Errorf("%s; %d %s; rerun the command for the rest", reason, n, what))
}

// ParsePrefix returns a prefix as a key. It also accepts the spellings app. and app.>.
func ParsePrefix(prefix string) (string, error) {
	return connect.ParseKey(strings.TrimSuffix(strings.TrimSuffix(prefix, ">"), "."))
}

// ReadOptions returns the options of a read with or without --stale.
func ReadOptions(stale bool) (all []nats.ReadOption) {
	if stale {
		all = append(all, nats.StaleRead(0))
	}
	return all
}

// ReadAll reads up to limit bytes. If ctx ends first, it abandons the read, which cannot be
// canceled and may block forever on a terminal or an idle pipe.
func ReadAll(ctx context.Context, in io.Reader, limit int64) ([]byte, error) {
	type result struct {
		data []byte
		err  error
	}
	read := make(chan result, 1)
	go func() {
		data, err := readUpTo(in, limit)
		read <- result{data, err}
	}()
	select {
	case r := <-read:
		return r.data, r.err
	case <-ctx.Done():
		return nil, errors.New("interrupted")
	}
}

// readUpTo reads at most limit bytes. Growing a buffer in small steps would take twice the memory of
// a large input. Of one that is too large, only the used part becomes resident.
func readUpTo(in io.Reader, limit int64) (data []byte, err error) {
	for _, room := range []int64{64 << 10, 2 << 20, limit} {
		if err == nil {
			data = append(make([]byte, 0, min(room, limit)), data...)
		}
		for n := 0; err == nil && len(data) < cap(data); data = data[:len(data)+n] {
			n, err = in.Read(data[len(data):cap(data)])
		}
	}
	if err == io.EOF {
		err = nil
	}
	return data, err
}
