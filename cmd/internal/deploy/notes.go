package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// noteFlags are those of the commands that a stuck deploy prints. Somebody runs them by hand, so that
// the pipeline's own flags stay the same.
type noteFlags struct {
	Overwrite []string `env:"-" sep:"none" placeholder:"KEY@REVISION" help:"Deploy nothing, but let the next deploy overwrite what was written to this key or pattern up to this revision. May be repeated."`
	Retire    []string `env:"-" sep:"none" placeholder:"PATTERN" help:"Deploy nothing, but stop waiting for a consumer of this pattern to return. May be repeated."`
}

func (f noteFlags) hasNotes() bool { return len(f.Overwrite)+len(f.Retire) > 0 }

// notes are the parsed [noteFlags].
type notes struct {
	overwrite map[string]uint64
	retire    []string
}

func (f noteFlags) parseNotes(root string) (notes, error) {
	n := notes{overwrite: make(map[string]uint64), retire: f.Retire}
	for _, text := range f.Overwrite {
		at := strings.LastIndexByte(text, '@')
		pattern := text[:max(at, 0)]
		revision, err := strconv.ParseUint(text[at+1:], 10, 64)
		if err != nil || fanout.CheckPattern(pattern) != nil || !protocol.CanMatchUnder(pattern, fanout.SubjectForm(root)) {
			return n, connect.UsageErrorf("--overwrite is %q; pass a key under the prefix and its revision, as in %s.host@812", text, fanout.SubjectForm(root))
		}
		n.overwrite[pattern] = max(n.overwrite[pattern], revision)
	}
	return n, nil
}

// addTo returns a record with the notes. now is the store's revision.
func (n notes) addTo(r record, now uint64) (record, error) {
	allowed := make(map[string]uint64)
	maps.Copy(allowed, r.Overwrite)
	for pattern, revision := range n.overwrite {
		if revision > now { // it would allow changes that nobody has seen
			return r, connect.UsageErrorf("--overwrite names revision %d, but the cluster is only at revision %d; is it the right one?", revision, now)
		}
		allowed[pattern] = max(allowed[pattern], revision)
	}
	listed := make(map[string]bool)
	r.Overwrite, r.Audiences = allowed, r.Audiences.keeping(func(pattern string) bool {
		listed[pattern] = true
		return !slices.Contains(n.retire, pattern)
	})
	for _, pattern := range n.retire {
		if !listed[pattern] {
			return r, &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf(
				"the deploys of this prefix wait for no consumer of %q, so nothing was changed; spell the pattern as the deploy printed it", pattern)}
		}
	}
	return r, nil
}

// writeNotes adds the notes to the record.
func (d *deployment) writeNotes(ctx context.Context) (code int, err error) {
	if d.held, err = d.takeTurn(ctx); err != nil {
		return 0, err
	}
	defer d.endTurn()
	if d.records, err = d.store.load(ctx); err != nil {
		return 0, err
	}
	if !d.records.hasDeploy() {
		return 0, &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf(
			"there is no record of a deploy of %s, so nothing was changed; check --prefix and the cluster", fanout.SubjectForm(d.Root))}
	}
	noted, err := d.notes.addTo(d.records.own(), d.store.position.Revision)
	if err == nil {
		err = d.store.save(ctx, d.held, noted)
	}
	if err == nil {
		d.Reporter.Printf("noted for the next deploy of %s; rerun it now", fanout.SubjectForm(d.Root))
	}
	return 0, err
}

// overwriteCommand returns the command that allows some conflicts. One pattern stands for them if
// they are too many to list.
func (d *deployment) overwriteCommand(conflicts []conflict) string {
	var keys, values []string
	var newest uint64
	for _, c := range conflicts {
		keys, newest = append(keys, c.key), max(newest, c.Revision)
		values = append(values, fmt.Sprintf("%s@%d", fanout.SubjectForm(c.key), c.Revision))
	}
	if len(values) > maxListedNotes {
		values = []string{fmt.Sprintf("%s@%d", request.CommonPattern(slices.Values(keys)), newest)}
	}
	return d.noteCommand("--overwrite", values)
}

const maxListedNotes = 100

func (d *deployment) noteCommand(flag string, values []string) string {
	word := func(flag, value string) string {
		if strings.HasPrefix(value, "-") {
			return flag + "=" + cli.ShellQuote(value)
		}
		return flag + " " + cli.ShellQuote(value)
	}
	words := []string{"deploy", word("--prefix", fanout.SubjectForm(d.Root))}
	for _, value := range values {
		words = append(words, word(flag, value))
	}
	return d.Command(words...)
}
