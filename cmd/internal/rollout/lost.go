package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// A consumer that deletes its report has left. One whose report expires is lost, and stands in the
// way of a success until another one replaces it. All times here are the leader's.

// lastHeardBeforeExpiry is the TTL of a report, and a margin for a late expiry. Renewals cause no
// events, so the expiry is what shows when the last one was.
const lastHeardBeforeExpiry = 30*time.Second + 250*time.Millisecond

// overdueTTL is less than a report has left while its consumer renews it, which is every 10 s at most.
const overdueTTL = 17 * time.Second

// restoreWindow is how long after a restore the reports in its backup may expire: their TTL, and as
// much for the restore itself.
const restoreWindow = time.Minute

// followsRestore reports whether an expiry may be that of a report from a backup. Its consumer has
// usually left since the backup was taken. But one that froze during the restore looks the same, so
// it counts as lost unless --expect would catch that.
func followsRestore(expired, restored time.Time) bool {
	return expired.After(restored) && expired.Before(restored.Add(restoreWindow))
}

// start is when a consumer started.
type start struct {
	time time.Time
	// guessed means that time is only that of a report, because the uptime is an optional field.
	guessed bool
}

// host is a name in a group. Several consumers can share it.
type host struct{ group, name string }

func (c *consumer) host() host { return host{c.group, c.Name} }

// startOf returns the start of the consumer that has just written c. One that was restarted keeps
// its first start, because it replaces only itself. The caller must hold f.mu.
func (f *fleet) startOf(key string, c *consumer) start {
	s := start{c.lastHeard.Add(-time.Duration(c.UptimeMillis) * time.Millisecond), c.UptimeMillis == 0 && !f.loaded}
	earlier, known := f.left[c.host()]
	if old := f.consumers[key]; old != nil {
		earlier, known = old.start, true
	} else {
		delete(f.left, c.host())
	}
	if known && earlier.time.Before(s.time) {
		return earlier
	}
	return s
}

// remove handles the deletion or expiry of a report. The caller must hold f.mu.
func (f *fleet) remove(e *fanout.Event) {
	c := f.consumers[e.Key]
	switch {
	case c == nil || c.invalid != nil || len(f.consumers)+len(f.left) >= maxReports:
		delete(f.consumers, e.Key)
	case e.Op == fanout.Expire:
		c.expired, c.expiredAt = true, e.Time
		if renewed := e.Time.Add(-lastHeardBeforeExpiry); renewed.After(c.lastHeard) && !c.Exited {
			c.lastHeard = renewed
		}
	default:
		f.left[c.host()] = c.start
		delete(f.consumers, e.Key)
	}
}

// dropRestored forgets the reports that came back with a backup, and have expired without being
// renewed. The caller must hold f.mu.
func (f *fleet) dropRestored(restored time.Time) {
	maps.DeleteFunc(f.consumers, func(_ string, c *consumer) bool {
		return c.expired && c.revision < f.floor && !c.renewed && followsRestore(c.expiredAt, restored)
	})
}

// withoutReplaced omits each lost consumer for which another one of its group started after it was
// last heard from, and returns those as omitted. Consumers with the same name are paired first.
// Guessed starts count only if trustGuesses is set. A deploy sets needsCurrent, because it does not
// wait for a newcomer that the change keeps from starting.
func withoutReplaced(all []verdict, trustGuesses, needsCurrent bool) (kept, omitted []verdict) {
	var lost, successors []*consumer
	for _, v := range all {
		if v.Status == gone {
			lost = append(lost, v.consumer)
		}
	}
	if len(lost) == 0 {
		return all, nil
	}
	slices.SortFunc(lost, func(a, b *consumer) int { return a.lastHeard.Compare(b.lastHeard) })
	for _, v := range all {
		if s := v.consumer.start; s.time.After(lost[0].lastHeard) && (trustGuesses || !s.guessed) && (!needsCurrent || v.Status == current) {
			successors = append(successors, v.consumer)
		}
	}
	slices.SortFunc(successors, func(a, b *consumer) int { return a.start.time.Compare(b.start.time) })
	replaced := make(map[*consumer]bool)
	for _, kind := range []func(*consumer) host{(*consumer).host, func(c *consumer) host { return host{group: c.group} }} {
		queues := make(map[host][]*consumer)
		for _, c := range lost {
			if !replaced[c] {
				queues[kind(c)] = append(queues[kind(c)], c)
			}
		}
		var unpaired []*consumer
		for _, next := range successors {
			if queue := queues[kind(next)]; len(queue) > 0 && queue[0].lastHeard.Before(next.start.time) {
				replaced[queue[0]], queues[kind(next)] = true, queue[1:]
			} else {
				unpaired = append(unpaired, next)
			}
		}
		successors = unpaired
	}
	for _, v := range all {
		if replaced[v.consumer] {
			omitted = append(omitted, v)
		} else {
			kept = append(kept, v)
		}
	}
	return kept, omitted
}

// maxNamedLosses limits the losses that are named beyond the number of missing consumers.
const maxNamedLosses = 10

// doubtfulLosses returns the latest expiries during the wait that seemed to be replaced, if
// consumers are missing after all. A consumer that froze while its group was starting looks as if
// one of the others had replaced it.
func doubtfulLosses(replaced []verdict, missing int) (named []expiry) {
	if missing == 0 {
		return nil
	}
	for _, v := range replaced {
		if expired := v.consumer.expiredAt; !expired.IsZero() {
			named = append(named, expiry{Key: v.Key, Time: expired})
		}
	}
	slices.SortFunc(named, func(a, b expiry) int { return b.Time.Compare(a.Time) })
	return named[:min(len(named), missing+maxNamedLosses)]
}
