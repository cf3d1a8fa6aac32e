package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const codes = `

Exit codes: 0 done, 1 failed, 2 wrong use, 3 no such key, 4 the key is not at the revision of --if-rev.`

// request has the flags of every command that sends one request.
type request struct {
	JSON    bool          `name:"json" help:"Print JSON."`
	Timeout time.Duration `placeholder:"TIME" default:"10s" help:"Limit for the whole request, with retries while there is no leader (${default})."`
	subjects
	target
}

// ifRevision is the condition of a write.
type ifRevision struct {
	IfRev *uint64 `name:"if-rev" placeholder:"REVISION" help:"Only if the key is at this revision; 0: only if it does not exist."`
}

func (c ifRevision) options() (all []nats.WriteOption) {
	if c.IfRev != nil {
		all = append(all, nats.IfRevision(*c.IfRev))
	}
	return all
}

// parse parses the flags of a client command of watchcast. dashes is the advice for arguments that begin
// with a dash, and are no flag of the command.
func parse(f any, name, text, dashes string, args []string, stdout, stderr io.Writer) (code int, done bool) {
	parser, code, done, err := cli.Read(f, name, text, args, stdout, stderr, kong.Vars{
		"server": "", "servers": "$NATS_URL, the context of the nats command, or the node on this machine",
		"keys": fmt.Sprint(nats.DefaultMaxKeys),
	}, seconds())
	switch {
	case err != nil:
		switch text := err.Error(); {
		case strings.HasPrefix(text, "unknown flag"):
			if !strings.HasPrefix(text, "unknown flag --") {
				text, _, _ = strings.Cut(text, ",") // a single letter is like every other one, so the parser suggests them all
			}
			err = fmt.Errorf("%s; %s", text, dashes)
		case strings.HasPrefix(text, "unexpected argument"):
			advice := "put quotes around text that has blanks or wildcards"
			if dashes == dashedCommand {
				advice = dashes + ", and quotes around text that has blanks or wildcards"
			}
			err = fmt.Errorf("%w; %s", err, advice)
		}
		cli.PrintUsageError(stderr, name, err)
		return cli.Usage, true
	case !done:
		warnMisspelt(name, parser, stderr)
	}
	return code, done
}

// dashedText is the advice for commands whose arguments are a key and a value.
const dashedText = "if it is a key or a value, put -- before it, after all flags"

// ask connects, calls do with a client, reports an error, and returns the exit code.
func (r *request) ask(ctx context.Context, name string, stderr io.Writer, do func(*nats.Client) error) int {
	return stoppable(ctx, stopWait, cli.Failed, func() int {
		err := r.try(name, stderr, do)
		refused, ok := errors.AsType[*nats.Error](err)
		switch {
		case ctx.Err() != nil && !errors.As(err, new(interrupted)):
			fmt.Fprintf(stderr, "%s: stopped before there was an answer\n", name)
			return cli.Failed
		case !ok:
			return ended(name, err, stderr)
		}
		fmt.Fprintf(stderr, "%s: %s\n", name, refused.Description)
		switch refused.Code {
		case nats.CodeNotFound:
			return cli.NotFound
		case nats.CodeConflict:
			return cli.Conflict
		case nats.CodeBadRequest, nats.CodeTooLarge:
			return cli.Usage
		}
		return cli.Failed
	})
}

func (r *request) try(name string, stderr io.Writer, do func(*nats.Client) error) error {
	if err := r.locate(); err != nil {
		return wrong("%w", err)
	}
	say := newReporter(name, stderr)
	r.limit = r.Timeout
	client, err := open(r.connection, r.subjects, say, nats.ClientOptions{Timeout: r.Timeout})
	if err != nil {
		return err
	}
	defer client.close()
	if r.Verbose {
		say.line("connected to %s", client.where)
	}
	return do(client.Client)
}

// written prints the result of a write.
func written(stdout io.Writer, asJSON bool, key string, revision uint64) error {
	if asJSON {
		return cannotPrint(json.NewEncoder(stdout).Encode(struct {
			Key      string `json:"key"`
			Revision uint64 `json:"revision"`
		}{fanout.SubjectForm(key), revision}))
	}
	_, err := fmt.Fprintln(stdout, revision)
	return cannotPrint(err)
}
