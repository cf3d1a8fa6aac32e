package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

// natsRestore is how restore --only reaches a cluster that the environment specifies for the key commands. Over HTTP, it
// would write to the local node, which may belong to another cluster.
type natsRestore struct {
	overNATS bool
	natsArgs []string // the credentials on the command line, as flags of the key commands
	session  *connect.Session
}

// AfterApply chooses NATS if NATS_URL or WATCHCAST_SERVER is set, and nothing asks for HTTP. kong calls it.
func (f *restoreFlags) AfterApply(parsed *kong.Context) error {
	f.overNATS = strings.TrimSpace(os.Getenv("NATS_URL"))+os.Getenv(cli.Environment+"_SERVER") != ""
	for _, flag := range parsed.Flags() {
		passed := slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == flag && !p.Resolved })
		switch name := flag.Name; name {
		case "http", "config", "http-token-file", "http-tls-cert":
			f.overNATS = f.overNATS && !passed && os.Getenv(flag.Envs[0]) == ""
		case "user", "password", "password-file", "certs", "http-ca":
			if passed {
				f.natsArgs = append(f.natsArgs, fmt.Sprintf("--%s=%v", strings.Replace(name, "http-ca", "tlsca", 1), flag.Target))
			}
		}
	}
	return nil
}

// connect opens the session as a key command would. If done is true, it has printed an error.
func (r *natsRestore) connect(name string, stderr io.Writer) (code int, done bool) {
	var f struct {
		connect.SubjectFlags
		connect.ContextFlags
	}
	if code, done := connect.ParseFlags(&f, name, "", "", r.natsArgs, stderr, stderr); done {
		return code, true
	}
	err := f.Locate()
	if err == nil {
		r.session, err = connect.Open(f.ServerFlags, f.SubjectFlags, connect.NewReporter(name, stderr), nats.ClientOptions{})
	}
	if err != nil {
		return connect.ExitCode(name, fmt.Errorf("%w; to restore over HTTP instead, pass --http", err), stderr), true
	}
	return cli.OK, false
}

func (r *natsRestore) listOverNATS(ctx context.Context, pattern string, do func(nats.Change)) error {
	list, err := r.session.List(ctx, pattern)
	if err != nil {
		return r.session.Explain(ctx, err)
	}
	defer list.Close()
	for change, err := range list.All() {
		if err != nil {
			return err
		}
		do(change)
	}
	return nil
}

// sendOverNATS is like [restoreFlags.sendOverHTTP].
func (r *natsRestore) sendOverNATS(ctx context.Context, batch []nats.Operation) (code string, err error) {
	if len(batch) > 1 {
		_, err = r.session.Batch(ctx, batch)
	} else { // as a put or a delete, because the user may have no right to batches
		_, err = r.session.Import(ctx, func(yield func(nats.Operation, error) bool) { yield(batch[0], nil) }, nil)
	}
	if rejection, ok := errors.AsType[*nats.Error](err); ok {
		return rejection.Code.Name(), rejection
	}
	if errors.Is(err, nats.ErrRequestForbidden) && !errors.Is(err, nats.ErrUnknownOutcome) {
		if len(batch) > 1 {
			return batchForbidden, err
		}
		err = r.session.Explain(ctx, err)
	}
	return "", err
}

// batchForbidden means that the user may not send the batch, although it may be allowed to write each key.
const batchForbidden = "batch_forbidden"
