package keys

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// request holds the flags that all commands in this package share.
type request struct {
	JSON    bool          `name:"json" help:"Print JSON."`
	Timeout time.Duration `placeholder:"TIME" default:"10s" help:"Timeout for the whole request, including retries while there is no leader (default: ${default})."`
	connect.SubjectFlags
	connect.ContextFlags

	watches bool // the command also needs events

	// Set by send.
	session         *connect.Session
	connectionFlags []string // for commands that this one suggests
}

// ifRevision is the condition of a write. The command sets ifRev to its help text.
type ifRevision struct {
	IfRev *uint64 `name:"if-rev" placeholder:"REVISION" help:"${ifRev}"`
}

func (c ifRevision) options() (all []nats.WriteOption) {
	if c.IfRev != nil {
		all = append(all, nats.IfRevision(*c.IfRev))
	}
	return all
}

// send connects, calls do with a client, reports an error, and returns the exit code.
func (r *request) send(ctx context.Context, name string, stderr io.Writer, do func(*nats.Client) error) int {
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

func (r *request) try(ctx context.Context, name string, stderr io.Writer, do func(*nats.Client) error) error {
	r.connectionFlags = r.Words(r.SubjectFlags)
	if err := r.Locate(); err != nil {
		return connect.UsageErrorf("%w", err)
	}
	reporter := connect.NewReporter(name, stderr)
	r.ConnectTimeout = r.Timeout
	subjects := r.SubjectFlags
	if !r.watches {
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
	r.session = client
	return client.Explain(ctx, do(client.Client))
}

// printWritten prints the result of a write.
func printWritten(stdout io.Writer, asJSON bool, key string, revision uint64) error {
	if asJSON {
		return connect.PrintError(json.NewEncoder(stdout).Encode(struct {
			Key      string `json:"key"`
			Revision uint64 `json:"revision"`
		}{fanout.SubjectForm(key), revision}))
	}
	_, err := fmt.Fprintln(stdout, revision)
	return connect.PrintError(err)
}
