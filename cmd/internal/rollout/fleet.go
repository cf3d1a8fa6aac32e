package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/report"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

const (
	maxReports  = 100_000 // including those that have expired while we wait
	maxPatterns = 10_000
	maxDigests  = 1 << 16 // that are remembered for a pattern, besides its first
	// renewalStep is how much the remaining TTL of a report must grow to count as a renewal. The
	// nodes' estimates of it differ by about a second.
	renewalStep = 2 * time.Second
)

// status is the verdict on a consumer. The constants are in the order in which they are listed.
type status string

const (
	failing   status = "failing"
	malformed status = "malformed"
	unknown   status = "unknown" // its keys cannot be read
	gone      status = "gone"    // its report has expired, or it has exited after a failure
	behind    status = "behind"
	current   status = "current"
)

var statusOrder = []status{failing, malformed, unknown, gone, behind, current}

// fleet follows the reports under some prefixes, and the keys that they describe. The web UI applies the
// same rule in rollout.js, and both are tested on package reportcases.
type fleet struct {
	client   *nats.Client
	prefixes []string // none is under another
	prefix   string   // the tokens that they share, which names and groups omit
	reporter *connect.Reporter
	changed  chan struct{} // one slot: a verdict may have changed
	watches  sync.WaitGroup

	mu        sync.Mutex
	loaded    bool   // the initial reports have arrived
	scope     *scope // for a deploy; nil if every consumer counts
	err       error  // why reports no longer arrive
	consumers map[string]*consumer
	left      map[host]start // consumers that have deleted their reports
	earlier   []expiry       // newest first; see recall
	patterns  map[string]*patternHistory
	floor     uint64 // reports below this revision may have been restored from a backup
	firstLook uint64 // revision at which TTLs were first read, with no restore since; 0 if they were not
}

// consumer is the latest report under one key.
type consumer struct {
	protocol.Report
	invalid  error
	revision uint64   // of the report's key
	patterns []string // of its digests, sorted

	group, id string // parts of the key; see place
	start     start
	lastHeard time.Time // the time of the put, until an expiry shows that it was renewed

	expired   bool
	expiredAt time.Time
	examined  bool // since it expired, confirm has looked for a restore

	lowestTTL time.Duration // that was seen since fleet.firstLook; 0 if none
	renewed   bool          // since then
}

// patternHistory is what a pattern has matched since the command started. A consumer with any of
// these states has every change that was made before, so a rollout also ends while keys keep
// changing.
type patternHistory struct {
	digest report.RunningDigest
	first  string            // empty until the keys are loaded
	later  map[string]uint64 // the revision at which each digest was last seen
	newest uint64            // highest revision of a change
	loaded uint64            // revision of the first state
	err    error

	tried    bool   // to search for the deletions before the first state
	searched bool   // that has succeeded
	deleted  uint64 // revision of the last one after the newest put, or 0
}

// follow returns a fleet that is kept up to date until stop is called.
func follow(ctx context.Context, client *nats.Client, reporter *connect.Reporter, prefixes ...string) (f *fleet, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	f = &fleet{
		client: client, reporter: reporter, changed: make(chan struct{}, 1),
		consumers: make(map[string]*consumer), left: make(map[host]start), patterns: make(map[string]*patternHistory),
	}
	f.prefixes, f.prefix = outermost(prefixes)
	loading := len(f.prefixes)
	for _, prefix := range f.prefixes {
		f.watch(ctx, prefix+".>", maxReports, &f.err, func(u nats.Update) {
			switch u.Kind {
			case nats.Changed:
				f.record(ctx, prefix, u.Event)
			case nats.Synced:
				loading--
				f.loaded = loading == 0
			default:
				reporter.PrintUpdate(u)
			}
		})
	}
	return f, func() {
		cancel()
		f.watches.Wait()
	}
}

// watch calls handle for each update of a pattern, and finally sets *failed. It holds f.mu for
// both.
func (f *fleet) watch(ctx context.Context, pattern string, maxKeys int, failed *error, handle func(nats.Update)) {
	f.watches.Go(func() {
		w, err := f.client.Watch(ctx, pattern, nats.WatchOptions{MaxKeys: maxKeys})
		if err == nil {
			for u := range w.Updates() {
				f.mu.Lock()
				handle(u)
				f.mu.Unlock()
				timing.Wake(f.changed)
			}
			err = w.Err()
		}
		if errors.Is(err, nats.ErrTooManyKeys) {
			err = fmt.Errorf("it matches more than %d keys", maxKeys)
		}
		if denied, ok := errors.AsType[*natserr.Forbidden](err); ok && strings.HasSuffix(denied.Subject, "."+fanout.EscapeBlanks(pattern)) {
			err = missingRight(cmp.Or(protocol.CommonScope([]string{pattern}), ">"))
		}
		f.mu.Lock()
		*failed = kverr.New(fmt.Sprintf("cannot read %s: %s", pattern, connect.ErrorText(err)), err)
		f.mu.Unlock()
		timing.Wake(f.changed)
	})
}

// missingRight is a prefix that the user may not read.
type missingRight string

func (prefix missingRight) Error() string {
	return fmt.Sprintf("permission denied; add %q to the prefixes that this user may read", string(prefix))
}

// record handles a change of a report under a prefix. The caller must hold f.mu.
func (f *fleet) record(ctx context.Context, prefix string, e *fanout.Event) {
	if e.Op != fanout.Put {
		f.remove(e)
		return
	}
	c := &consumer{revision: e.Revision, lastHeard: e.Time}
	c.Report, c.invalid = protocol.ParseReport(prefix, e.Value)
	c.group, c.id = place(fanout.SubjectForm(e.Key), c.Name, f.prefix)
	c.start = f.startOf(e.Key, c)
	if old := f.consumers[e.Key]; old != nil && c.ProbationMillis > 0 { // a countdown must not shorten the wait
		c.ProbationMillis = max(c.ProbationMillis, old.ProbationMillis)
	}
	f.consumers[e.Key] = c
	c.patterns = slices.Sorted(maps.Keys(c.Digests))
	for _, pattern := range c.patterns {
		if f.patterns[pattern] == nil && len(f.patterns) < maxPatterns {
			h := &patternHistory{later: make(map[string]uint64)}
			f.patterns[pattern] = h
			f.watch(ctx, pattern, nats.DefaultMaxKeys, &h.err, h.record)
		}
	}
}

func (h *patternHistory) record(u nats.Update) {
	switch u.Kind {
	case nats.Synced:
		h.first, h.loaded = h.digest.String(), u.Revision
	case nats.Changed:
		h.digest.Apply(u.Event)
		h.newest = max(h.newest, u.Event.Revision)
		if len(h.later) == maxDigests {
			clear(h.later)
		}
		if h.first != "" && u.Revision != 0 { // half of a revision can look like an earlier state
			h.later[h.digest.String()] = h.newest
		}
	}
}

// includes reports whether the pattern has had a digest at some time since a revision.
func (h *patternHistory) includes(digest string, since uint64) bool {
	seen, ok := h.later[digest]
	return ok && seen >= since || digest == h.first && h.loaded >= since
}

// Details of verdicts that are about to change.
const (
	stillLoading = "its keys have not been loaded"
	unconfirmed  = "its report may come from a backup, and has not been renewed yet"
)

// judge applies the rule to one consumer. The caller must hold f.mu.
func (f *fleet) judge(c *consumer) (_ status, detail string) {
	switch {
	case c.invalid != nil:
		return malformed, c.invalid.Error()
	case c.expired, c.Exited && c.State == protocol.ReportOK:
		return gone, "has stopped reporting"
	case c.State == protocol.ReportPending && c.Reason != "":
		return behind, "is starting: " + c.Reason
	case c.State == protocol.ReportPending:
		return behind, "is starting"
	}
	for _, pattern := range c.patterns {
		switch h, digest := f.patterns[pattern], c.Digests[pattern]; {
		case h == nil:
			return unknown, fmt.Sprintf("the reports contain more than %d patterns", maxPatterns)
		case h.err != nil:
			return unknown, protocol.Printable(h.err.Error(), protocol.MaxReportReason)
		case h.first == "":
			return unknown, stillLoading
		case h.includes(digest, f.scope.neededRevision(pattern)):
		case c.Exited:
			return gone, fmt.Sprintf("failed at revision %d: %s", c.Revision, c.Reason)
		default:
			return behind, h.describeLag(c)
		}
	}
	switch {
	case c.revision < f.floor && !c.renewed:
		return behind, unconfirmed
	case c.State == protocol.ReportOK:
		return current, ""
	case len(c.Digests) == 0:
		return failing, "unhealthy: " + c.Reason
	}
	return failing, fmt.Sprintf("revision %d rejected: %s", f.rejectedChange(c), c.Reason)
}

// rejectedChange returns the revision of the last change to the keys that a consumer has rejected.
// Its report may have an earlier one, because a client misses a deletion from before its start. The
// caller must hold f.mu.
func (f *fleet) rejectedChange(c *consumer) uint64 {
	var last uint64
	for _, pattern := range c.patterns {
		h := f.patterns[pattern]
		if !h.searched || c.Digests[pattern] != h.digest.String() { // the keys have changed since
			return c.Revision
		}
		last = max(last, h.newest, h.deleted)
	}
	if last == 0 || last > c.revision { // a key has come and gone since the report
		return c.Revision
	}
	return last
}

// findDeletions completes what rejectedChange needs. If the store cannot tell, the reported
// revision is shown.
func (f *fleet) findDeletions(ctx context.Context) {
	f.mu.Lock()
	since := make(map[string]uint64)
	for _, c := range f.consumers {
		for _, pattern := range c.patterns {
			if h := f.patterns[pattern]; c.State == protocol.ReportFailing && h != nil && h.first != "" && !h.searched {
				since[pattern] = h.newest
			}
		}
	}
	f.mu.Unlock()
	for pattern, newest := range since {
		var deleted uint64
		changes, err := f.client.Since(ctx, pattern, newest)
		if err == nil {
			err = visitAll(changes, func(c nats.Change) { deleted = max(deleted, c.Revision) })
		}
		f.mu.Lock()
		h := f.patterns[pattern]
		h.tried, h.searched, h.deleted = true, err == nil, deleted
		f.mu.Unlock()
	}
}

func (h *patternHistory) describeLag(c *consumer) string {
	has := fmt.Sprintf("has revision %d", c.Revision)
	if c.State == protocol.ReportFailing {
		has = fmt.Sprintf("rejected revision %d", c.Revision)
	}
	switch {
	case h.newest > c.Revision:
		return fmt.Sprintf("%s, needs %d", has, h.newest)
	case h.loaded > c.Revision: // no key has the revision of a deletion or a restore
		return has + ", needs a later one"
	}
	return has + ", but not the store's keys"
}

// confirm finds the reports that may have been restored from a backup. Such a report matches the
// restored keys, although its consumer may have moved on since. The store rejects a request for the
// changes since a revision before the last restore, but also since one before many deletions, so an
// old report counts again once its consumer has renewed it.
func (f *fleet) confirm(ctx context.Context, expect int) error {
	f.mu.Lock()
	oldest, doubtful := uint64(0), false
	for _, c := range f.consumers {
		oldest = min(cmp.Or(oldest, c.revision), c.revision)
		doubtful = doubtful || c.revision < f.floor && !c.renewed && !c.expired
		c.examined = c.expired
	}
	f.mu.Unlock()
	if oldest == 0 {
		return nil
	}
	f.findDeletions(ctx)
	var reports []nats.Change
	var listed uint64
	if doubtful { // before the floor is read, so that a restore in between is not mistaken for a renewal
		for _, prefix := range f.prefixes {
			list, err := f.client.List(ctx, prefix+".>")
			if err != nil {
				return err
			}
			listed = cmp.Or(listed, list.Revision())
			if err := visitAll(list, func(c nats.Change) {
				reports = append(reports, nats.Change{Key: c.Key, Revision: c.Revision, TTL: c.TTL})
			}); err != nil {
				return err
			}
		}
	}
	changes, err := f.client.Since(ctx, f.prefixes[0]+".>", oldest) // all keys have the same floor
	tooOld, ok := errors.AsType[*protocol.GoneError](err)
	if !ok {
		if err == nil {
			changes.Close()
		}
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordTTLs(tooOld.Oldest, listed, reports)
	if expect > 0 {
		f.dropRestored(tooOld.Restored)
	}
	return nil
}

// recordTTLs notes which reports have been renewed, from a list at revision listed. The caller must
// hold f.mu.
func (f *fleet) recordTTLs(floor, listed uint64, reports []nats.Change) {
	f.floor, f.firstLook = floor, cmp.Or(f.firstLook, listed)
	if floor > f.firstLook { // a restore moves the floor above all earlier revisions, whereas deletions only nudge it
		f.firstLook = 0
		for _, c := range f.consumers {
			c.lowestTTL, c.renewed = 0, false
		}
		return
	}
	for _, r := range reports {
		if c := f.consumers[r.Key]; c != nil && c.revision == r.Revision && r.TTL > 0 {
			c.lowestTTL = min(cmp.Or(c.lowestTTL, r.TTL), r.TTL)
			c.renewed = c.renewed || r.TTL > c.lowestTTL+renewalStep
		}
	}
}

// verdict is the result for one consumer.
type verdict struct {
	Name     string `json:"name"`
	Key      string `json:"key"`
	Status   status `json:"status"`
	Revision uint64 `json:"revision,omitempty"`
	Detail   string `json:"detail,omitempty"`

	consumer *consumer // its report, group and ID may be read without fleet.mu
}

// process is the unit that is counted. It can have several reports, such as one for each mirror.
type process struct {
	host
	id string
}

// process returns the process that wrote a report. One that does not say has only this report.
func (v verdict) process() process {
	return process{v.consumer.host(), cmp.Or(v.consumer.Process, v.Key)}
}

// summary is the result for all consumers. Its numbers count processes.
type summary struct {
	Current   int       `json:"current"`
	Total     int       `json:"total"`   // including the missing ones
	Missing   int       `json:"missing"` // expected, but without a report
	Consumers []verdict `json:"consumers"`
	Expired   []expiry  `json:"expired,omitempty"` // losses that are not among Consumers

	processes  int // that Consumers belong to
	loaded     bool
	mayBeEmpty bool // a deploy may affect no consumer
	unmet      bool // it waits for one that has no report
	unsettled  bool // a verdict is about to change
	unsearched bool // a failing consumer's keys or report arrived after the last findDeletions, so its revision may be wrong
	failing    bool
	rejected   bool   // a consumer is failing because of its keys, not its health
	denial     string // why a consumer stays unknown: the user may not read its keys

	probation time.Duration // the longest that a consumer on probation has announced; it extends the wait
}

// verdicts judges all consumers. The caller must hold f.mu.
func (f *fleet) verdicts() []verdict {
	all := make([]verdict, 0, len(f.consumers))
	for key, c := range f.consumers {
		v := verdict{Name: c.Name, Key: fanout.SubjectForm(key), Revision: c.Revision, consumer: c}
		if v.Status, v.Detail = f.judge(c); v.Status == failing {
			v.Revision = f.rejectedChange(c)
		}
		all = append(all, v)
	}
	return all
}

// summarize judges all consumers, of which at least expect must have a report.
func (f *fleet) summarize(expect int) (summary, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := summary{Consumers: f.verdicts(), loaded: f.loaded, unsettled: !f.loaded}
	s.unsearched = slices.ContainsFunc(s.Consumers, func(v verdict) bool {
		return v.Status == failing && slices.ContainsFunc(v.consumer.patterns, func(p string) bool { return !f.patterns[p].tried })
	})
	var replaced []verdict
	s.Consumers, replaced = withoutReplaced(s.Consumers, expect > 0, f.scope != nil) // the count then guards against a wrong guess
	if f.scope != nil {
		s.Consumers, expect, s.unmet = f.scope.narrow(s.Consumers)
		s.mayBeEmpty = true
	}
	all, reporting, lagging := make(map[process]bool), make(map[process]bool), make(map[process]bool)
	for _, v := range s.Consumers {
		p := v.process()
		all[p] = true
		if !v.consumer.expired {
			reporting[p] = true
		}
		if v.Status != current {
			lagging[p] = true
		}
		s.unsettled = s.unsettled || v.Detail == stillLoading || v.Detail == unconfirmed || v.consumer.expired && !v.consumer.examined
		if v.Status == unknown {
			s.denial = cmp.Or(s.denial, f.denialOf(v.consumer))
		}
		if v.consumer.isAlive() {
			s.probation = max(s.probation, time.Duration(v.consumer.ProbationMillis)*time.Millisecond)
		}
		s.failing = s.failing || v.Status == failing
		s.rejected = s.rejected || v.Status == failing && len(v.consumer.Digests) > 0
	}
	s.processes, s.Current = len(all), len(all)-len(lagging)
	s.Total = max(expect, s.processes)
	s.Missing = max(expect-len(reporting), 0)
	s.Expired = doubtfulLosses(replaced, s.Total-s.processes)
	return s, f.err
}

// denialOf describes a right that the user lacks to judge a consumer, or returns "". The caller must
// hold f.mu.
func (f *fleet) denialOf(c *consumer) string {
	for _, pattern := range c.patterns {
		if h := f.patterns[pattern]; h != nil && errors.As(h.err, new(missingRight)) {
			return protocol.Printable(h.err.Error(), protocol.MaxReportReason)
		}
	}
	return ""
}

// arrange names and sorts the verdicts for display. That takes longer than judging, so summarize
// leaves it out.
func (s summary) arrange(prefix string) {
	label(s.Consumers, prefix)
	slices.SortFunc(s.Consumers, func(a, b verdict) int {
		byStatus := slices.Index(statusOrder, a.Status) - slices.Index(statusOrder, b.Status)
		return cmp.Or(byStatus, cmp.Compare(a.Name, b.Name), cmp.Compare(a.Key, b.Key))
	})
}

func (s summary) allCurrent() bool {
	return s.loaded && !s.unmet && (s.Total > 0 || s.mayBeEmpty) && s.Current == s.Total
}
