package keys

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/nats"
)

// layeredKey is what a merged state does not show of a stored key.
type layeredKey struct {
	layer string
	ttl   time.Duration
}

// listLayers implements list --layers. It merges the keys with the code that consumers use.
func (f *listFlags) listLayers(ctx context.Context, name string, stdout, stderr io.Writer) int {
	scope := mirror.Scope{Patterns: append([]string{f.Pattern}, f.More...), Layered: true}
	if err := scope.Check(); err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%s", connect.ErrorText(err)), stderr)
	}
	if f.Backup != nil {
		return connect.ExitCode(name, connect.UsageErrorf("--layers and --backup are mutually exclusive; pass only one"), stderr)
	}
	return f.Send(ctx, name, stderr, func(c *nats.Client) error {
		var puts []*fanout.Event
		stored := make(map[string]layeredKey)
		for _, layer := range scope.Patterns {
			list, err := c.List(ctx, layer, request.ReadOptions(f.Stale)...)
			if err != nil {
				return err
			}
			before := len(puts)
			err = request.VisitAll(list, func(e nats.Change) error {
				puts = append(puts, &fanout.Event{Op: fanout.Put, Key: e.Key, Value: e.Value, Revision: e.Revision, Form: e.Form})
				stored[e.Key] = layeredKey{layer, e.TTL}
				return nil
			})
			if err != nil {
				return err
			}
			if len(puts) == before {
				fmt.Fprintf(stderr, "%s: the layer %s is empty\n", name, layer)
			}
		}
		return connect.PrintError(f.printMerged(stdout, scope.State(0, puts), stored))
	})
}

func (f *listFlags) printMerged(stdout io.Writer, merged *fanout.State, stored map[string]layeredKey) error {
	out := bufio.NewWriter(stdout) // keeps the first error for Flush
	for e := range merged.All() {
		key := merged.StoredKey(e.Key)
		switch from := stored[key]; {
		case f.JSON:
			entry := jsonEntryOf(e.Key, nats.Entry{Value: e.Value, Revision: e.Revision, TTL: from.ttl, Form: e.Form})
			_ = jsonline.NewEncoder(out).Encode(struct { // only the writer can fail
				jsonEntry
				Layer     string `json:"layer"`
				StoredKey string `json:"stored_key"`
			}{entry, from.layer, fanout.SubjectForm(key)})
		case f.Keys:
			fmt.Fprintf(out, "%s  %s\n", fanout.SubjectForm(e.Key), from.layer)
		default:
			fmt.Fprintf(out, "%s  %s  %s\n", fanout.SubjectForm(e.Key), from.layer, f.format(show.Value(e.Value)))
		}
	}
	return out.Flush()
}
