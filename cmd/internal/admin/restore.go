package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/jsonerr"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

const restoreDescription = `Replaces the entire state of a running cluster with a backup of this or another cluster. Without --only, the node at --http must be the leader. The cluster keeps its ID, its value size limit, and its live keys with a TTL, such as locks. Revisions keep increasing, and watchers are notified that they must resync. At a terminal, it first says what it would discard, and asks.

With --only, it restores just the matching keys, as ordinary writes in one revision. Watchers see the changes, and other keys are untouched. A pattern skips keys that have a TTL, now or in the backup. A key that you name keeps its original expiry time, and is rejected if that has passed. The cluster's clock decides that, or else the time in a scheduled backup's name; without either, the key is also rejected.

With --only, the command writes to the local node, or to the one at --http. Pass --http off to write to the cluster in NATS_URL or WATCHCAST_SERVER instead, as put does. That cluster is also the fallback for its own backups if no local node responds, unless you set --http, --config, --http-token-file or --http-tls-cert.

To bootstrap a new cluster from a backup, start its first node with --from-backup FILE instead.

    {} backup state.backup                     # take a backup
    {} restore state.backup                    # replace everything, through the local node
    {} restore --only 'app.>' -n state.backup  # show which keys would be restored
    {} restore --only 'app.>' state.backup     # restore them

--http can also be set with WATCHCAST_HTTP.

Exit codes: 0 restored; 1 failed or declined; 2 usage error, too large for one revision, clear text for a sealed key, or the named key's expiry time is unknown; 3 no key in the backup matches --only, or the named one has expired; 4 a key changed during the restore.`

type restoreFlags struct {
	File      string `arg:"" placeholder:"FILE" help:"Backup file."`
	Yes       bool   `short:"y" env:"-" help:"Do not ask before replacing the whole store."`
	onlyFlags `embed:""`
	httpFlags `embed:""`

	natsRestore `kong:"-"`
}

// target leaves the check to [restoreFlags.chooseCluster] if the command may also use NATS.
func (f *restoreFlags) target() target {
	return target{leader: f.Only == nil, anyCluster: f.Only != nil && f.overNATS}
}

// restored is a node's response to a restore.
type restored struct {
	Cluster        string `json:"cluster"`
	Revision       uint64 `json:"revision"`
	Keys           int    `json:"keys"`
	Skipped        int    `json:"skipped"`
	BackupCluster  string `json:"backup_cluster"`
	BackupRevision uint64 `json:"backup_revision"`
}

// restore implements the restore command.
func (p Program) restore(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	f := &restoreFlags{}
	code, done := parse(ctx, f, p.of("restore"), p.text(restoreDescription), args, stdout, stderr)
	if done {
		return code
	}
	if f.Only != nil {
		return f.restoreOnly(ctx, p.of("restore"), stdout, stderr)
	}
	r, err := f.run(ctx, terminalOf(stdout, stderr))
	if err != nil {
		fmt.Fprintln(stderr, p.of("restore")+":", cli.OneLine(err))
		return cli.Failed
	}
	fmt.Fprintf(stdout, "restored %d keys of cluster %s at revision %d into cluster %s, which is at revision %d now\n",
		r.Keys, r.BackupCluster, r.BackupRevision, r.Cluster, r.Revision)
	if r.Skipped > 0 {
		fmt.Fprintf(stdout, "skipped %d keys that had a TTL, or whose name a live key with a TTL has; read one with get --backup, and put it if it is still valid\n", r.Skipped)
	}
	return cli.OK
}

// run restores the whole store. It first asks on screen, unless that is nil.
func (f *restoreFlags) run(ctx context.Context, screen io.Writer) (r restored, err error) {
	file, err := openBackup(f.File)
	if err != nil {
		return r, fmt.Errorf("cannot read the backup: %w", err)
	}
	defer file.Close()
	// The node also checks the backup. Checking it here avoids uploading a bad one.
	backup, err := fsm.CheckBackup(file)
	if err != nil {
		return r, notRestorable(f.File, err)
	}
	if screen != nil && !f.Yes {
		if err := f.confirm(ctx, screen, backup); err != nil {
			return r, err
		}
	}
	size, err := file.Seek(0, io.SeekCurrent)
	if err != nil {
		return r, fmt.Errorf("cannot read the backup: %w", err)
	}
	req, err := f.request(ctx, http.MethodPut, "/v1/backup", io.NewSectionReader(file, 0, size))
	if err != nil {
		return r, err
	}
	req.ContentLength = size
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(io.NewSectionReader(file, 0, size)), nil }
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("Expect", "100-continue") // lets a follower reject the request before the upload
	resp, err := f.do(req)
	if err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted")
		} else if !errors.Is(err, errHungUp) {
			return r, err
		}
		return r, fmt.Errorf("%w; the backup may or may not have been restored, so restore it again", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return r, responseError(f.HTTP, resp)
	}
	if err := json.NewDecoder(resp.Body).Decode(&r); err != nil {
		return r, fmt.Errorf("the backup was restored, but the response from %s was interrupted: %w", f.HTTP, jsonerr.Plain(err))
	}
	return r, nil
}
