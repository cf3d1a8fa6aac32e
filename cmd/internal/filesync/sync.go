package filesync

import (
	"context"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/cmd/internal/hook"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
)

const syncText = `Keeps files equal to the keys that match a pattern, and runs a command when they have changed.

    watchcast sync 'app.>' conf/ -- nginx -s reload   a file for each key: app.site.conf is conf/site.conf
    watchcast sync 'app.>' app.env                    one file; also .json, .yaml, .toml and .properties
    watchcast sync 'app.>' nginx.conf --template nginx.tmpl -- nginx -s reload

In .json, .yaml and .toml files, app.db.host is the member host of db. All values are strings unless you pass --typed.

A file is replaced as a whole, only if its content changes, and keeps its mode, owner, group and ACL. Lines that a single file had before are kept once, in .watchcast-old-NAME.saved next to it. While no node answers, or no key matches, the files stay as they are; --allow-empty lets them become empty. In a directory the files of deleted keys are deleted, and all other files stay. A list of its own files is in .watchcast-files there, and the id of their cluster in .watchcast-cluster. If another cluster answers at the start and lacks most of their keys, all files stay. To take its keys, stop sync, delete .watchcast-cluster, and start it again.

The command runs once for all files that have changed together, and again until it succeeds, also after a restart. When sync is stopped, the command gets SIGTERM, and is killed if it has not ended after 5 s.

A template is one of Go's text/template. The names of keys are without what the pattern has before its first wildcard:

    {{ key "db.host" }}              the value; an error if there is no such key
    {{ key "db.port" "5432" }}       the same with a default
    {{ range keys "servers.*" }}     each has .Key (servers.a), .Name (a) and .Value
    {{ json (key "title") }}         as JSON, so in quotes
    {{ (parseJSON (key "db")).host }}
    {{ range split "," (key "hosts") }}

Exit codes: 0 stopped, or done with --once; 1 no node, refused by the server, or failed with --once; 2 wrong use.`

type syncFlags struct {
	Template       string        `placeholder:"FILE" help:"Fill in this template."`
	Mode           string        `placeholder:"MODE" default:"0600" help:"Mode of new files, such as 0644 if other users may read the values (${default})."`
	CommandTimeout time.Duration `name:"command-timeout" placeholder:"TIME" help:"End the command if one run takes longer, with SIGTERM, and 5 s later with SIGKILL (no limit)."`
	AllowEmpty     bool          `name:"allow-empty" help:"Also empty the file, or delete the last files of keys, when no key matches or a template gives no text."`
	Pattern        string        `arg:"" help:"Keys; * and > are wildcards as in NATS subjects."`
	Path           string        `arg:"" help:"Directory, with a slash at the end if it does not exist yet, or file."`
	keyfile.OutputFlags
	follow.Flags
}

// syncTarget are files that are kept equal to keys.
type syncTarget interface {
	// write changes the files, and tells what it has done; nothing if they are equal. If it would empty them, it returns a
	// [follow.KeptErrorf] error.
	write(ctx context.Context, s *fanout.State, cluster string) (did string, err error)
	// due reports whether files have changed since done was called.
	due() (bool, error)
	done() error
}

// Sync is the command watchcast sync. It runs until ctx ends.
func Sync(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast sync"
	stderr = connect.WithoutSIGPIPE(stderr)
	args, command, err := connect.CutCommand(args)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	ctx, stop := connect.CancelOnHangup(ctx)
	defer stop()
	f := &syncFlags{}
	if code, done := connect.ParseFlags(f, name, syncText, connect.CommandAdvice, args, stdout, stderr); done {
		return code
	}
	stopped := cli.OK
	if f.Once {
		stopped = cli.Failed
	}
	return connect.Interruptible(ctx, connect.StopTimeout+hook.GracePeriod, stopped, func() int {
		err := f.run(ctx, command, stdout, connect.NewReporter(name, stderr))
		if ctx.Err() != nil {
			return stopped
		}
		return connect.ExitCode(name, err, stderr)
	})
}

func (f *syncFlags) run(ctx context.Context, command []string, stdout io.Writer, reporter *connect.Reporter) error {
	target, err := f.open(len(command) > 0, reporter)
	if err != nil {
		return err
	}
	var accepts func(*fanout.State, string) error
	if d, ok := target.(*syncedDir); ok { // a single file does not tell how many keys it has
		accepts = d.accepts
	}
	keys, err := f.Open(ctx, f.Pattern, accepts, reporter)
	if err != nil {
		return err
	}
	defer keys.Close()
	s := &syncLoop{target: target, keys: keys, command: command, limit: f.CommandTimeout, stdout: stdout, reporter: reporter}
	if f.Once {
		return s.once(ctx)
	}
	return s.follow(ctx)
}

// open checks the flags and returns the files. A path is a directory if it is one or ends with a slash.
func (f *syncFlags) open(marks bool, reporter *connect.Reporter) (syncTarget, error) {
	if err := f.Check(f.Pattern); err != nil {
		return nil, err
	}
	if f.CommandTimeout < 0 {
		return nil, connect.UsageErrorf("--command-timeout is %v; give a time above 0", f.CommandTimeout)
	}
	mode, err := strconv.ParseUint(f.Mode, 8, 32)
	if err != nil || mode > 0o777 || mode&0o600 != 0o600 {
		return nil, connect.UsageErrorf("--mode is %s; give one such as 0600 or 0644, with which the owner can read and write", f.Mode)
	}
	info, err := os.Stat(f.Path)
	directory := err == nil && info.IsDir() || strings.HasSuffix(f.Path, "/") || strings.HasSuffix(f.Path, string(os.PathSeparator))
	switch {
	case f.Path == "":
		return nil, connect.UsageErrorf("the path is empty; give a directory or a file")
	case directory && f.Template != "":
		return nil, connect.UsageErrorf("%s is a directory, but a template makes one file; give its path", f.Path)
	case f.Template != "" && sameFile(f.Path, f.Template):
		return nil, connect.UsageErrorf("%s is the template itself; give the path of another file", f.Path)
	case f.Typed && f.Template != "":
		return nil, connect.UsageErrorf("--typed does not apply to a template; use parseJSON in the template instead")
	case f.Typed && directory:
		return nil, connect.UsageErrorf("%w", keyfile.ErrTypedDirectory)
	case directory:
		d := &syncedDir{path: f.Path, pattern: f.Pattern, mode: fs.FileMode(mode), marks: marks, mayEmpty: f.AllowEmpty}
		return d, d.check()
	}
	var render func(*fanout.State) ([]byte, error)
	if f.Template != "" {
		render, err = templated(f.Template, f.Pattern)
	} else {
		var format keyfile.Format
		if format, err = keyfile.FormatOf(f.Path); err != nil {
			err = connect.UsageErrorf("%w, or with / for a directory, or give --template", err)
		}
		render = encoded(f.Codec(format), f.Pattern, reporter)
	}
	if err != nil {
		return nil, err
	}
	return newSyncedFile(f.Path, syncedFile{mode: fs.FileMode(mode), marks: marks, mayEmpty: f.AllowEmpty, pattern: f.Pattern, template: f.Template != "", render: render})
}
