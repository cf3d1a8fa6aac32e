package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/archive"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// onlyFlags are for a restore of some keys.
type onlyFlags struct {
	Only    *string `env:"-" placeholder:"PATTERN" help:"Restore only the matching keys, as ordinary writes through any node. * and > are NATS wildcards."`
	DryRun  bool    `name:"dry-run" short:"n" env:"-" help:"With --only: write nothing; print a line for each key that would be set (+), changed (~) or deleted (-)."`
	Missing bool    `env:"-" help:"With --only: do not overwrite existing keys."`
	Delete  bool    `env:"-" help:"With --only: also delete matching keys that are not in the backup."`
}

// Validate refuses flags that do not fit together.
func (f *onlyFlags) Validate() error {
	switch {
	case f.Only == nil && (f.DryRun || f.Missing || f.Delete):
		return errors.New("--dry-run, --missing and --delete need --only, such as --only 'app.>'; --only '>' --delete --dry-run shows all differences")
	case f.Missing && f.Delete:
		return errors.New("--missing and --delete are mutually exclusive; pass only one")
	case f.Only == nil:
		return nil
	}
	return connect.CheckPattern(*f.Only)
}

// part is the command "restore" with --only.
func (f *restoreFlags) part(ctx context.Context, name string, stdout, stderr io.Writer) int {
	say := func(format string, args ...any) { fmt.Fprintf(stderr, name+": "+format+"\n", args...) }
	wanted, over, err := f.wanted(time.Now())
	if err == nil && len(wanted)+len(over) == 0 {
		say("no key in %s matches %s; nothing was changed", f.File, *f.Only)
		return cli.NotFound
	}
	var d *keys.Differences
	if err == nil {
		d, err = f.compare(ctx, wanted, over)
	}
	if err != nil {
		say("%s", cli.OneLine(err))
		return cli.Failed
	}
	if len(over) > 0 {
		say("keys skipped because their TTL has expired: %d", len(over))
	}
	d.Warn(say)
	if f.DryRun {
		if len(d.Changes) == 0 {
			say("nothing would change")
		}
		err = d.Print(stdout)
	} else if err = f.write(ctx, d, say); err == nil {
		err = d.Summary(stdout, false)
	}
	if err != nil {
		say("%s", cli.OneLine(err))
		return cli.Failed
	}
	return cli.OK
}

// wanted returns the keys of the backup that match. Keys with a time to live expire when they would have expired
// without the loss; over has those that would not exist any more.
func (f *restoreFlags) wanted(now time.Time) (wanted map[string]nats.Change, over map[string]bool, err error) {
	made, err := madeAt(f.File)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the backup: %w", err)
	}
	saved, err := BackupKeys(f.File, *f.Only)
	if err != nil {
		return nil, nil, err
	}
	age := max(0, now.Sub(made))
	wanted, over = make(map[string]nats.Change), make(map[string]bool)
	for e := range saved {
		if e.TTL != 0 {
			if e.TTL = (e.TTL - age).Truncate(time.Millisecond); e.TTL <= 0 {
				over[e.Key] = true
				continue
			}
		}
		wanted[e.Key] = e
	}
	return wanted, over, nil
}

// madeAt returns when a backup was made. The names of backups by schedule tell that, also if the file was copied.
func madeAt(file string) (time.Time, error) {
	if b, ok := archive.Parse(filepath.Base(file)); ok {
		return b.Time, nil
	}
	info, err := os.Stat(file)
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// compare returns the changes that put the wanted keys back. Each is to be made only if nobody has changed the key
// since.
func (f *restoreFlags) compare(ctx context.Context, wanted map[string]nats.Change, over map[string]bool) (*keys.Differences, error) {
	d, present := &keys.Differences{}, make(map[string]bool)
	err := f.list(ctx, *f.Only, func(now nats.Change) {
		old, known := wanted[now.Key]
		present[now.Key] = true
		change := keys.Difference{Operation: nats.Operation{Key: now.Key, IfRevision: &now.Revision}, Exists: true, Old: now.Value}
		switch {
		case known && (f.Missing || bytes.Equal(old.Value, now.Value) && (old.TTL == 0) == (now.TTL == 0)):
			d.Unchanged++
			return
		case known:
			change.Value, change.TTL = old.Value, old.TTL
		case over[now.Key] || !f.Delete:
			return
		case keys.IsLockKey(now):
			d.Locks++
			return
		default:
			d.Delete(now, &now.Revision)
			return
		}
		d.Changes = append(d.Changes, change)
	})
	for key, old := range wanted {
		if !present[key] {
			d.Changes = append(d.Changes, keys.Difference{Operation: nats.Operation{Key: key, Value: old.Value, TTL: old.TTL, IfRevision: new(uint64)}})
		}
	}
	slices.SortFunc(d.Changes, func(a, b keys.Difference) int { return cmp.Compare(a.Key, b.Key) })
	return d, err
}

// list calls do for each key of the cluster that matches a pattern.
func (f *restoreFlags) list(ctx context.Context, pattern string, do func(nats.Change)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallWait, func() { cancel(errStalled) })
	defer stall.Stop()
	resp, err := f.ask(ctx, http.MethodGet, "/v1/kv?match="+url.QueryEscape(pattern))
	if err != nil {
		return causeOr(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		_, err := f.refusedKeys(resp)
		return err
	}
	for lines := json.NewDecoder(&alarmReader{resp.Body, stall}); ; {
		var line struct {
			Key      string  `json:"key"`
			Value    *string `json:"value"`
			Base64   []byte  `json:"base64"`
			Revision uint64  `json:"revision"`
			TTL      string  `json:"ttl"`
		}
		err := lines.Decode(&line)
		if errors.Is(err, io.EOF) {
			return nil
		}
		c := nats.Change{Value: line.Base64, Revision: line.Revision}
		if err == nil {
			c.Key, err = fanout.ParseSubjectForm(line.Key)
		}
		if err != nil {
			return causeOr(ctx, fmt.Errorf("the key listing from %s was interrupted: %w", f.HTTP, err))
		}
		if line.Value != nil {
			c.Value = []byte(*line.Value)
		}
		c.TTL, _ = protocol.ParseTTL(line.TTL)
		do(c)
	}
}

// batchBytes limits the keys and values in a request, so that others can write in between.
const batchBytes = 256 << 10

// write makes the changes, and removes those from d that it has not made, because somebody has changed the key since.
func (f *restoreFlags) write(ctx context.Context, d *keys.Differences, say func(string, ...any)) error {
	late, made := make(map[string]bool), 0
	for rest := d.Changes; len(rest) > 0; {
		var batch []nats.Operation
		for size := 0; len(batch) < min(len(rest), nats.MaxOperations); {
			o := rest[len(batch)].Operation
			if size += len(o.Key) + len(o.Value); size > batchBytes && len(batch) > 0 {
				break
			}
			batch = append(batch, o)
		}
		n, err := f.batch(ctx, batch, late)
		made, rest = made+n, rest[len(batch):]
		if err != nil {
			if ctx.Err() != nil {
				err = errors.New("interrupted")
			}
			return fmt.Errorf("%w; %d of %d changes were made; rerun the command for the rest", err, made, len(d.Changes))
		}
	}
	if len(late) > 0 {
		say("keys skipped because they changed during the restore: %d; rerun the command to restore them as well", len(late))
		d.Changes = slices.DeleteFunc(d.Changes, func(c keys.Difference) bool { return late[c.Key] })
	}
	return nil
}

// batch makes some changes, and returns how many. It adds keys to late that somebody has changed since they were compared.
func (f *restoreFlags) batch(ctx context.Context, batch []nats.Operation, late map[string]bool) (made int, err error) {
	body, err := protocol.EncodeBatch(batch)
	if err != nil {
		return 0, err
	}
	req, err := f.request(ctx, http.MethodPost, "/v1/batch", bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	resp, err := f.do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		return len(batch), nil
	}
	code, err := f.refusedKeys(resp)
	changed, long := code == "conflict" || code == "not_found", code == "too_large"
	switch {
	case len(batch) > 1 && (changed || long): // halves find the key
		half := len(batch) / 2
		if made, err = f.batch(ctx, batch[:half], late); err == nil {
			half, err = f.batch(ctx, batch[half:], late)
			made += half
		}
		return made, err
	case changed:
		late[batch[0].Key] = true
		return 0, nil
	case long:
		err = fmt.Errorf("%s: %w", fanout.SubjectForm(batch[0].Key), err)
	}
	return 0, err
}

// refusedKeys returns the code and the error of a response about keys.
func (f *restoreFlags) refusedKeys(resp *http.Response) (code string, err error) {
	var said struct{ Code, Error string }
	body, err := io.ReadAll(io.LimitReader(resp.Body, shownReason))
	if err == nil && json.Unmarshal(body, &said) == nil && said.Error != "" {
		return said.Code, fmt.Errorf("the node at %s rejected the request: %s", f.HTTP, said.Error)
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	return "", refusal(f.HTTP, resp)
}
