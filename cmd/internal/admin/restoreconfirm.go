package admin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/node"
)

// terminalOf returns the output on which a person can be asked, or nil. A script that captures both
// outputs may still have a terminal as its input, and would hang on a question that nobody sees.
func terminalOf(stdout, stderr io.Writer) io.Writer {
	for _, out := range []io.Writer{stderr, stdout} {
		if connect.IsTerminal(out) && connect.IsTerminal(os.Stdin) {
			return out
		}
	}
	return nil
}

// confirm says what a full restore would discard, and fails unless the user agrees.
func (f *restoreFlags) confirm(ctx context.Context, screen io.Writer, backup fsm.BackupInfo) error {
	fmt.Fprintf(screen, "This replaces the whole store at %s with %s (%d keys, revision %d of cluster %s).\n"+
		"It discards %s. Only live keys with a TTL stay, and revert cannot undo it.\n"+
		"To restore only some keys, pass --only PATTERN instead.\n"+
		"Replace the whole store? [y/N] ",
		f.HTTP, cli.Printable(f.File), backup.Keys, backup.Revision, cli.Printable(backup.Cluster.ID), f.describeLoss(ctx, backup))
	typed := make(chan string, 1)
	go func() { // a read of standard input cannot be interrupted, so it may last until the process exits
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		typed <- line
	}()
	var answer string
	select {
	case answer = <-typed:
	case <-ctx.Done():
	}
	if !strings.HasSuffix(answer, "\n") {
		fmt.Fprintln(screen)
	}
	if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
		return errors.New("not confirmed; nothing was changed")
	}
	return nil
}

// describeLoss returns what the cluster would lose, in as much detail as its status allows.
func (f *restoreFlags) describeLoss(ctx context.Context, backup fsm.BackupInfo) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var s node.Status
	switch err := askNode(ctx, http.MethodGet, f.httpFlags, "/v1/status", nil, &s); {
	case err != nil: // if that matters, the restore reports it
		return "every change that the backup lacks, and its history"
	case clusterid.Same(s.Cluster, backup.Cluster.ID):
		return fmt.Sprintf("every change since then, and its history; the store now holds %d keys at revision %d", s.Keys, s.Revision)
	}
	return fmt.Sprintf("the %d keys of another cluster, %s, and their history", s.Keys, cli.Printable(s.Cluster))
}
