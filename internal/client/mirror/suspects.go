package mirror

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// Suspects lists up to shown stored keys that differ from the last good state, newest first. Without
// such a state, as after a restart, it lists the newest keys.
func Suspects(good, rejected *fanout.State, shown int) string {
	label := "changed keys: "
	if good == nil {
		label, good = "newest keys: ", new(fanout.State)
	}
	var changed []*fanout.Event
	for e := range rejected.All() {
		if old := good.Entry(e.Key); old == nil || old.Form != e.Form || !bytes.Equal(old.Value, e.Value) {
			changed = append(changed, e)
		}
	}
	slices.SortStableFunc(changed, func(a, b *fanout.Event) int { return cmp.Compare(b.Revision, a.Revision) })
	var names []string
	for _, e := range changed {
		names = append(names, fmt.Sprintf("%s (revision %d)", fanout.SubjectForm(rejected.StoredKey(e.Key)), e.Revision))
	}
	for e := range good.All() {
		if stored := good.StoredKey(e.Key); Stored(rejected).Entry(stored) == nil {
			names = append(names, fanout.SubjectForm(stored)+" (deleted)")
		}
	}
	switch {
	case len(names) == 0 && rejected.Len() == 0:
		return "there are no keys"
	case len(names) == 0:
		return "no key has changed"
	case len(names) > shown:
		names = append(names[:shown], fmt.Sprintf("and %d more", len(names)-shown))
	}
	return label + strings.Join(names, ", ")
}
