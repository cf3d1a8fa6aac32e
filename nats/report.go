package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	reportTTL        = 30 * time.Second
	reportInterval   = time.Second     // the shortest time between two puts of a report
	reportTimeout    = 5 * time.Second // for one put or renewal, after which a newer report may take its place
	maxReportBackoff = 8 * time.Second

	// noDigest matches no set of keys, because the sum of no keys is 0.
	noDigest = "0-ffffffff"
)

// ReportOptions specifies where a consumer reports what it has applied.
type ReportOptions struct {
	// Prefix is the key under which the consumers of a group report, in subject form, such as "status.web".
	Prefix string
	// Name identifies the consumer in the output of watchcast rollout. It need not be unique. Default: the host name.
	Name string
}

// ReportingMirror is a mirror whose consumer reports which state it has applied; see [Client.ReportingMirror].
type ReportingMirror struct {
	*fanout.Mirror
	reporter *Reporter
	done     chan struct{} // closed when apply has returned for the last time
}

// ReportingMirror is like [Client.Mirror], but also calls apply with each new state and reports the result, so that
// watchcast rollout and the web UI can show whether a change has taken effect. To reject a state, apply returns an error,
// whose text everyone with access to the report can read. The mirror itself always shows the store's state. If apply is nil,
// every state counts as applied.
//
// The first call of apply ends before ReportingMirror returns, and its error is only reported. Later calls come from one
// goroutine, and skip the states that were replaced in the meantime.
//
// Reporting never blocks the mirror; see [Reporter]. The error wraps [fanout.ErrBadOption] if the prefix is invalid or
// pattern matches keys under it.
func (c *Client) ReportingMirror(
	ctx context.Context, pattern string, o ReportOptions, apply func(*fanout.State) error,
) (*ReportingMirror, error) {
	if err := c.check(ctx); err != nil {
		return nil, err
	}
	reporter, err := c.NewReporter(o, pattern)
	if err != nil {
		return nil, err
	}
	mirror, err := c.Mirror(ctx, pattern)
	if err != nil {
		reporter.Close()
		return nil, err
	}
	if apply == nil {
		apply = func(*fanout.State) error { return nil }
	}
	m := &ReportingMirror{Mirror: mirror, reporter: reporter, done: make(chan struct{})}
	last := m.State()
	reporter.Applied(pattern, last, apply(last))
	go func() {
		defer close(m.done)
		for range m.Changes(context.Background()) {
			if s := m.State(); s != last {
				if s.Len() > last.Len() {
					reporter.AddingKeys()
				}
				last = s
				reporter.Applied(pattern, s, apply(s))
			}
		}
	}()
	return m, nil
}

// Close stops the mirror, waits for apply to return, and deletes the report. It is idempotent, but apply must not call it.
func (m *ReportingMirror) Close() {
	m.Mirror.Close()
	<-m.done
	m.reporter.Close()
}

// Reporter holds the key with a consumer's [protocol.Report]. Most applications use it through [Client.ReportingMirror].
//
// A goroutine writes the newest report, at most once per second, and renews it while nothing changes. If the store rejects
// it, the reporter warns once on [ClientOptions.Logger] and keeps trying. If the process dies, the key expires after 30 s.
//
// Any goroutine may call its methods. Those of a nil Reporter do nothing.
type Reporter struct {
	client    *Client
	key, name string
	newest    atomic.Pointer[func() protocol.Report] // deferred, because a digest takes time in proportion to the keys
	changed   chan struct{}                          // one slot: newest was replaced
	keep      atomic.Bool                            // leave the key to expire
	outdated  atomic.Pointer[func() protocol.Report] // newest, as of the last call of AddingKeys
	slow      *time.Timer                            // calls withdraw
	stop      context.CancelFunc
	done      chan struct{}
}

var notInHostToken = regexp.MustCompile(`[^A-Za-z0-9_-]`)

// NewReporter starts a reporter for a consumer of patterns. It reports [protocol.ReportPending] until it is given a report,
// and runs until it or the client is closed. The error wraps [fanout.ErrBadPattern], [fanout.ErrBadOption] or
// [ErrClientClosed].
func (c *Client) NewReporter(o ReportOptions, patterns ...string) (*Reporter, error) {
	err := c.check(context.Background())
	for _, pattern := range patterns {
		err = cmp.Or(err, fanout.CheckPattern(pattern))
	}
	if err != nil {
		return nil, err
	}
	if err := protocol.CheckReportPrefix(o.Prefix, patterns...); err != nil {
		return nil, fmt.Errorf("%w: %w", fanout.ErrBadOption, err)
	}
	prefix, _ := fanout.ParseSubjectForm(o.Prefix) // checked above
	host, _ := os.Hostname()                       // the name is only for display
	r := &Reporter{client: c, name: cmp.Or(o.Name, host, "unknown"), changed: make(chan struct{}, 1), done: make(chan struct{})}
	// Containers can share both a host name and a process ID, and one process can have several reporters.
	r.key = fmt.Sprintf("%s.%.*s.%d-%04x",
		prefix, protocol.MaxReportName, notInHostToken.ReplaceAllString(r.name, "-"), os.Getpid(), rand.N(1<<16))
	r.newest.Store(new(func() protocol.Report { return protocol.Report{State: protocol.ReportPending} }))
	ctx, unregister, err := c.registerHold(context.Background())
	if err != nil {
		return nil, err
	}
	ctx, r.stop = context.WithCancel(ctx)
	r.slow = time.AfterFunc(reportInterval, r.withdraw) // does nothing until AddingKeys is called
	go func() {
		defer close(r.done)
		defer unregister()
		r.run(ctx)
	}()
	return r, nil
}

// Applied reports that s, a state of the keys that match pattern, has taken effect, or that it was rejected with err. It
// does not block.
func (r *Reporter) Applied(pattern string, s *fanout.State, err error) {
	report := protocol.Report{State: protocol.ReportOK, Revision: s.Revision()}
	if err != nil {
		report.State, report.Reason = protocol.ReportFailing, err.Error()
	}
	r.set(sync.OnceValue(func() protocol.Report {
		report.Digests = map[string]string{pattern: protocol.DigestOf(s).String()}
		return report
	}))
}

// AddingKeys announces that the consumer is about to apply keys that its report does not include. If they are deleted
// again, that report matches the store although the consumer has moved on. So it is withdrawn unless another one follows
// within a second. AddingKeys does not block.
func (r *Reporter) AddingKeys() {
	if r != nil && r.outdated.Load() != r.newest.Load() {
		r.slow.Reset(reportInterval)
		r.outdated.Store(r.newest.Load())
	}
}

// withdraw makes an outdated report match no keys, unless it has been replaced.
func (r *Reporter) withdraw() {
	outdated := r.outdated.Swap(nil)
	if outdated != r.newest.Load() {
		return
	}
	report := (*outdated)()
	report.Digests = maps.Clone(report.Digests)
	for pattern := range report.Digests {
		report.Digests[pattern] = noDigest
	}
	if r.newest.CompareAndSwap(outdated, new(func() protocol.Report { return report })) {
		wake(r.changed)
	}
}

// Send replaces the report. It is for consumers without a mirror, and does not block. Do not modify the digests afterwards.
func (r *Reporter) Send(report protocol.Report) { r.set(func() protocol.Report { return report }) }

func (r *Reporter) set(report func() protocol.Report) {
	if r != nil {
		r.newest.Store(&report)
		wake(r.changed)
	}
}

// Close deletes the report. That takes up to 2 s if no node replies. It is idempotent.
func (r *Reporter) Close() {
	if r != nil {
		r.stop()
		<-r.done
	}
}

// CloseAndKeep is like Close, but writes the newest report and leaves it to expire. Use it before exiting because of a
// failure, so that the reason stays visible.
func (r *Reporter) CloseAndKeep() {
	if r != nil {
		r.keep.Store(true)
		r.Close()
	}
}

// run keeps the newest report in the store until ctx ends. It renews only that report, and only at the revision of its own
// put. A renewal therefore proves to readers that the key is not an older report that came back with a backup.
func (r *Reporter) run(ctx context.Context) {
	var (
		written  protocol.Report
		revision uint64 // of the put of written; 0 if the key may hold something else
		renewAt  time.Time
		mayExist bool
		backoff  time.Duration // 0 unless the last put failed
	)
	r.await(ctx, reportInterval) // the first real report usually comes sooner, which saves the put of a pending one
	for ctx.Err() == nil {
		report := r.report()
		unchanged := revision != 0 && report.State == written.State && report.Reason == written.Reason &&
			maps.Equal(report.Digests, written.Digests)
		if unchanged && time.Now().Before(renewAt) {
			r.await(ctx, time.Until(renewAt))
			continue
		}
		renewAt = time.Now().Add(reportTTL/4 + rand.N(reportTTL/12))
		if unchanged && r.renew(ctx, revision) == nil {
			continue
		}
		var err error
		written = report
		revision, err = r.put(ctx, report)
		mayExist = mayExist || err == nil || errors.Is(err, ErrUnknownOutcome) || ctx.Err() != nil
		switch {
		case err == nil:
			backoff = 0
		case backoff == 0 && ctx.Err() == nil:
			r.client.o.Logger.Warn("cannot write the report; retrying", "key", r.key, "reason", err)
			fallthrough
		default:
			backoff = min(max(2*backoff, reportInterval), maxReportBackoff)
		}
		sleep(ctx, reportInterval+rand.N(backoff+1))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxAttemptTimeout)
	defer cancel()
	if r.keep.Load() { // if either request fails, the key expires
		r.put(ctx, r.report())
	} else if mayExist {
		r.client.Delete(ctx, r.key)
	}
}

func (r *Reporter) report() protocol.Report {
	report := (*r.newest.Load())()
	report.Name = r.name
	return report
}

// await waits for a new report, for at most d.
func (r *Reporter) await(ctx context.Context, d time.Duration) {
	select {
	case <-r.changed:
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func (r *Reporter) put(ctx context.Context, report protocol.Report) (revision uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return r.client.Put(ctx, r.key, report.Encode(), TTL(reportTTL))
}

func (r *Reporter) renew(ctx context.Context, revision uint64) error {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return r.client.Renew(ctx, r.key, reportTTL, IfRevision(revision))
}
