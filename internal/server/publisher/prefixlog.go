package publisher

import (
	"hash/maphash"
	"iter"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/chain"
)

const (
	generationSize = 65_536  // a prefixLog remembers at least this many prefixes of each length, and fewer than twice as many
	maxRecall      = 1 << 18 // revisions that a session reads from the ring before its first event
)

// prefixLog remembers when the keys under each prefix last changed, for [chain.Link.After], and
// likewise the keys with each ending or shape. It must record every event in order, with or without a
// subscriber. Each session has its own, because it may republish events.
//
// A revision that is too high is safe, and at worst costs a watch a catch-up. The log therefore
// keeps only hashes, and forgets the prefixes that have not changed for the longest time.
type prefixLog struct {
	seed   maphash.Seed
	newest uint64                       // for the empty prefix
	reset  uint64                       // the store was last restored at or before this revision
	levels [chain.MaxTokens]prefixLevel // for prefixes of one token, two tokens, and so on
	ends   prefixLevel                  // by [prefixLog.ending]
	groups prefixLevel                  // see [chain.Groups]
}

// prefixLevel holds the revisions of the prefixes of one length in two generations, by hash.
type prefixLevel struct {
	recent, older map[uint64]uint64
	olderUntil    uint64    // highest revision in older
	forgotten     uint64    // any other prefix last changed at or before this revision
	last          [2]uint64 // the hash and revision of the last record, which the keys of a batch mostly repeat
}

// newPrefixLog returns the log of the changes up to a revision, as far as the ring still holds
// them.
func newPrefixLog(ring *fanout.Ring, through uint64) *prefixLog {
	l := &prefixLog{seed: maphash.MakeSeed()}
	l.changeAll(through - min(through, maxRecall))
	cursor := ring.Cursor(l.newest)
	defer cursor.Close()
	buf := make([]*fanout.Event, 0, publishBatch)
	for cursor.Last() < through {
		events := cursor.Poll(buf)
		if len(events) == 0 {
			l.changeAll(through)
			break
		}
		for _, e := range events {
			if e.Revision <= through { // the session reads the others itself, before it publishes anything later
				l.record(e)
			}
		}
	}
	return l
}

// record records a change. A restore, and events that the ring has lost, count as a change under
// every prefix.
func (l *prefixLog) record(e *fanout.Event) {
	if e.Control() {
		l.changeAll(e.Revision)
		return
	}
	l.newest = e.Revision
	form := fanout.SubjectForm(e.Key)
	l.ends.record(l.ending(form), e.Revision)
	for _, group := range chain.Groups(l.seed, form) {
		l.groups.record(group, e.Revision)
	}
	for tokens, prefix := range prefixes(form) {
		if tokens > 0 {
			l.levels[tokens-1].record(maphash.String(l.seed, prefix), e.Revision)
		}
	}
}

func (l *prefixLog) changeAll(revision uint64) {
	l.newest, l.reset = revision, revision
	l.ends = prefixLevel{olderUntil: revision, forgotten: revision}
	l.groups = l.ends
	for i := range l.levels {
		l.levels[i] = l.ends
	}
}

// ending returns a hash that is shared by all keys with the same number of tokens and the same last
// token, and therefore by all keys of a pattern such as svc.*.addr.
func (l *prefixLog) ending(form string) uint64 {
	return maphash.String(l.seed, form[strings.LastIndexByte(form, '.')+1:]) + uint64(strings.Count(form, "."))
}

// lastChanges returns, for each prefix of a key's subject form, a revision after which no key under
// it has changed.
func (l *prefixLog) lastChanges(form string) (byTokens [chain.MaxTokens + 1]uint64) {
	byTokens[0] = l.newest
	for tokens, prefix := range prefixes(form) {
		if tokens > 0 { // a prefix cannot have changed later than the one that contains it
			byTokens[tokens] = min(byTokens[tokens-1], l.levels[tokens-1].lastChange(maphash.String(l.seed, prefix)))
		}
	}
	return byTokens
}

func (v *prefixLevel) record(hash, revision uint64) {
	if v.last == [2]uint64{hash, revision} {
		return
	}
	v.last = [2]uint64{hash, revision}
	if v.recent == nil {
		v.recent = make(map[uint64]uint64)
	}
	if v.recent[hash] = revision; len(v.recent) == generationSize {
		clear(v.older)
		v.recent, v.older, v.forgotten, v.olderUntil = v.older, v.recent, v.olderUntil, revision
	}
}

func (v *prefixLevel) lastChange(hash uint64) uint64 {
	if revision, ok := v.recent[hash]; ok {
		return revision
	}
	return max(v.older[hash], v.forgotten)
}

// prefixes yields the prefixes of a key's subject form that have links and bundles, with their
// numbers of tokens. It starts with the empty one.
func prefixes(form string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for tokens, end := 0, 0; tokens <= chain.MaxTokens && end < len(form); end++ {
			if end == 0 || form[end] == '.' {
				if !yield(tokens, form[:end]) {
					return
				}
				tokens++
			}
		}
	}
}
