package rollout

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// expiry is a report that has expired, but is not listed as gone. If that was before the command
// started, the store remembers only its key.
type expiry struct {
	Key  string    `json:"key"`
	Time time.Time `json:"time"`
}

// group is what the consumers with one report prefix have in common.
type group struct {
	starts   []time.Time
	patterns map[string]bool
}

func (g group) startedAfter(t time.Time) (count int) {
	for _, start := range g.starts {
		if start.After(t) {
			count++
		}
	}
	return count
}

// recall finds the consumers that were lost before the command started, once the reports are
// loaded.
//
// The last one of each name is added as gone, because earlier ones are usually its own crashes, unless
// the user expects a number of consumers. That number then decides,
// because a consumer may have been retired. But one that was silent and still counted when its
// group's keys last changed is always added, so that the verdict on a change does not depend on when
// the command starts.
func (f *fleet) recall(ctx context.Context, expect int) error {
	var expired []nats.Change
	restored, err := f.eachChange(ctx, f.prefix+".>", func(c nats.Change) {
		if c.Op == fanout.Expire {
			expired = append(expired, c)
		}
	})
	if err != nil || len(expired) == 0 {
		return err
	}
	slices.SortFunc(expired, func(a, b nats.Change) int { return b.Time.Compare(a.Time) })
	groups, changed := f.groups(), make(map[string]time.Time)
	recalled := make(map[host]bool)
	for _, e := range expired {
		key, c := fanout.SubjectForm(e.Key), f.lostConsumer(e)
		if expect > 0 && followsRestore(e.Time, restored) {
			f.mu.Lock()
			f.earlier = append(f.earlier, expiry{Key: key, Time: e.Time})
			f.mu.Unlock()
			continue
		}
		g, counts := groups[c.group], expect == 0 && !recalled[c.host()]
		recalled[c.host()] = true
		if !counts && g.startedAfter(c.lastHeard) == 0 {
			last, err := f.lastChange(ctx, g.patterns, changed)
			if err != nil {
				return err
			}
			counts = last.After(c.lastHeard) && last.Before(e.Time)
		}
		f.mu.Lock()
		if counts && f.consumers[e.Key] == nil {
			f.consumers[e.Key] = c
		} else {
			f.earlier = append(f.earlier, expiry{key, e.Time})
		}
		f.mu.Unlock()
	}
	return nil
}

// lostConsumer returns what the expiry of a report shows about its consumer.
func (f *fleet) lostConsumer(e nats.Change) *consumer {
	c := &consumer{revision: e.Revision, expired: true, examined: true, lastHeard: e.Time.Add(-lastHeardBeforeExpiry)}
	key := fanout.SubjectForm(e.Key)
	if tokens := strings.Split(strings.TrimPrefix(key, f.prefix+"."), "."); len(tokens) > 1 {
		c.Name = protocol.Printable(tokens[len(tokens)-2], protocol.MaxReportName)
	}
	c.group, c.id = place(key, c.Name, f.prefix)
	return c
}

func (f *fleet) groups() map[string]group {
	f.mu.Lock()
	defer f.mu.Unlock()
	groups := make(map[string]group)
	for _, c := range f.consumers {
		g, known := groups[c.group]
		if !known {
			g.patterns = make(map[string]bool)
		}
		g.starts = append(g.starts, c.start.time)
		for _, pattern := range c.patterns {
			if f.patterns[pattern] != nil {
				g.patterns[pattern] = true
			}
		}
		groups[c.group] = g
	}
	return groups
}

// lastChange returns the time of the newest change that matches any of patterns. cache holds it for
// each pattern.
func (f *fleet) lastChange(ctx context.Context, patterns map[string]bool, cache map[string]time.Time) (last time.Time, err error) {
	for pattern := range patterns {
		newest, known := cache[pattern]
		if !known {
			_, err := f.eachChange(ctx, pattern, func(c nats.Change) {
				if c.Time.After(newest) {
					newest = c.Time
				}
			})
			if errors.Is(err, nats.ErrUnavailable) || ctx.Err() != nil { // after other errors, its consumers are listed as unknown
				return last, errors.Join(err, ctx.Err())
			}
			cache[pattern] = newest
		}
		if newest.After(last) {
			last = newest
		}
	}
	return last, nil
}

// eachChange calls visit with the last change of each key that matches pattern, as far back as the
// store remembers. It returns the time of the last restore, if there was one.
func (f *fleet) eachChange(ctx context.Context, pattern string, visit func(nats.Change)) (restored time.Time, _ error) {
	changes, err := f.client.Since(ctx, pattern, 0)
	// A busy store forgets more deletes during each round trip, so later attempts get ahead of it.
	// The steps are larger than those of a purge, which must miss as few deletes as it can.
	for _, ahead := range []uint64{0, 256, 4096} {
		gone, tooOld := errors.AsType[*protocol.GoneError](err)
		if !tooOld {
			break
		}
		restored = gone.Restored
		changes, err = f.client.Since(ctx, pattern, gone.Oldest+ahead)
	}
	if errors.Is(err, nats.ErrGone) {
		return restored, nil
	}
	if err != nil {
		return restored, err
	}
	return restored, visitAll(changes, visit)
}

func visitAll(changes *nats.Changes, visit func(nats.Change)) error {
	defer changes.Close()
	for c, err := range changes.All() {
		if err != nil {
			return err
		}
		visit(c)
	}
	return nil
}

// earlierLosses returns the latest expiries from before the command started, newest first: one for
// each missing consumer.
func (f *fleet) earlierLosses(missing int) (named []expiry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.earlier {
		key, _ := fanout.ParseSubjectForm(e.Key) // it came from SubjectForm
		if f.consumers[key] == nil && len(named) < missing {
			named = append(named, e)
		}
	}
	return named
}
