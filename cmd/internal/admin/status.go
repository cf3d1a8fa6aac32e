package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/node"
)

const statusText = `Prints the status of the local node: its cluster and leader, revision, quota usage and addresses, and its problem if it is unhealthy.

The node's address comes from the environment or the config file, so no flags are needed on the node's host.

Exit codes: 0 done; 1 no response; 2 usage error.`

type statusFlags struct {
	membersFlags `embed:""`
	JSON         bool `name:"json" env:"-" help:"Print the full status as JSON."`
}

// status implements the status command.
func (p Program) status(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	f := &statusFlags{}
	if code, done := parse(ctx, f, p.of("status"), statusText, args, stdout, stderr); done {
		return code
	}
	asked, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	var whole json.RawMessage
	var s node.Status
	err := askNode(asked, http.MethodGet, f.httpFlags, "/v1/status", nil, &whole)
	if err == nil {
		err = json.Unmarshal(whole, &s)
	}
	switch {
	case ctx.Err() != nil:
		err = errors.New("interrupted")
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("the node at %s did not respond within %v", f.HTTP, f.Timeout)
	}
	if err == nil && f.JSON {
		_, err = fmt.Fprintln(stdout, strings.TrimSpace(string(jsonline.Escape(whole))))
	} else if err == nil {
		err = printStatus(stdout, s)
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %s\n", p.of("status"), cli.OneLine(err))
		return cli.Failed
	}
	return cli.OK
}

// backupText describes the newest scheduled backup, and why backups are failing if they are.
func backupText(b *node.Backups) string {
	text := "none"
	if b.File != "" && b.Saved.IsZero() {
		text = b.File + ", dated by a fast clock, so it may lack recent changes"
	} else if b.File != "" {
		until := b.Saved.Add(-time.Second) // the time in a file name is rounded up
		text = fmt.Sprintf("%s, includes every change until %s", b.File, until.UTC().Format(time.DateTime+" UTC"))
	}
	if b.Error != "" {
		text += "; backups are failing: " + b.Error
	}
	return text
}

// dataText describes how much of the quota is in use.
func dataText(d node.DataSize) string {
	if d.Limit == 0 {
		return "not reported"
	}
	text := fmt.Sprintf("%s of %s (%d%%)", humanize.IBytes(uint64(d.Bytes)), humanize.IBytes(uint64(d.Limit)), 100*d.Bytes/d.Limit)
	if d.Reserved > 0 {
		text += fmt.Sprintf(", including %s reserved for history", humanize.IBytes(uint64(d.Reserved)))
	}
	return text
}

func printStatus(stdout io.Writer, s node.Status) error {
	leader := s.Leader
	switch leader {
	case "":
		leader = "none"
	case s.ID:
		leader += " (this node)"
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	for _, line := range [][2]any{
		{"node", s.ID},
		{"version", s.Version},
		{"cluster", s.Cluster},
		{"leader", leader},
		{"revision", s.Revision},
		{"keys", s.Keys},
		{"data", dataText(s.Data)},
		{"history", historyText(s.History)},
		{"log format", s.Format},
		{"NATS", cmp.Or(s.NATS, node.Off)},
		{"NATS clients", s.Clients.Connected},
	} {
		fmt.Fprintf(w, "%s\t%v\n", line[0], line[1])
	}
	if b := s.Backups; b != nil {
		fmt.Fprintf(w, "newest backup\t%s\n", backupText(b))
	}
	if s.Problem != "" {
		fmt.Fprintf(w, "problem\t%s\n", s.Problem)
	}
	return w.Flush()
}
