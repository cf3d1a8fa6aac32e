package reads

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/kvapi"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// CatchUp is [Reads.Linearize] for a node that is not the leader, or may be about to lose that
// role.
func (r *Reads) CatchUp(ctx context.Context) error { return r.follower.wait(ctx) }

// promptTimeout is how long [Reads.CatchUpPromptly] waits.
const promptTimeout = 25 * time.Millisecond

// CatchUpPromptly is [Reads.CatchUp] for a read that the leader can serve instead. It reports false
// if that is better: at a non-voter, which paces its queries, and at a follower that lags, has a slow
// disk or is far from the leader. Once a catch-up has been slow, no read waits until a later one was
// fast.
//
// clock is the leader's [protocol.HeaderClock] from during the call, or empty if it has none.
func (r *Reads) CatchUpPromptly(ctx context.Context) (clock string, ok bool) {
	if r.o.Nonvoter {
		return "", false
	}
	if r.slow.Load() {
		r.follower.request()
		return "", false
	}
	prompt, cancel := context.WithTimeout(ctx, promptTimeout)
	defer cancel()
	if r.follower.wait(prompt) != nil {
		if ctx.Err() == nil {
			r.slow.Store(true)
		}
		return "", false
	}
	return *r.leaderClock.Load(), true
}

// CatchUpTimeout limits how long a follower takes to fetch the leader's revision and reach it.
const CatchUpTimeout = 2 * time.Second

// catchUpWithLeader fetches the leader's revision, and waits until this node has applied it. The
// leader confirms its leadership before it responds; see WithWitnessedQueries. Reads that arrive
// during a query share the next one, so the leader serves one query per follower at a time, however
// many clients read.
func (r *Reads) catchUpWithLeader() (err error) {
	began := time.Now()
	defer func() { r.slow.Store(err != nil || time.Since(began) > promptTimeout) }()
	ctx, cancel := context.WithTimeout(r.o.Life.Context(), CatchUpTimeout)
	defer cancel()
	// List a single key, which need not exist. The response includes the leader's revision.
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, kvapi.KVPath+"?match=-", nil)
	if err != nil {
		return err
	}
	req.Header.Set(witnessHeader, r.o.Consensus.Witness().String())
	resp, err := r.o.AskLeader(req)
	if errors.Is(err, errs.ErrNotLeader) { // it knows none, or that has just changed
		return errs.ErrNoLeader
	} else if err != nil {
		return fmt.Errorf("%w: %w", errs.ErrNoLeader, err)
	}
	resp.Body.Close()
	revision, err := strconv.ParseUint(resp.Header.Get(kvapi.RevisionHeader), 10, 64)
	if err != nil {
		return fmt.Errorf("%w: it responded with %s", errs.ErrNotLeader, resp.Status)
	}
	r.leaderClock.Store(new(resp.Header.Get(protocol.HeaderClock)))
	if v := r.o.Verdict(); v.Disk && revision > r.o.Machine.Revision() { // the client is better off at another node
		return fmt.Errorf("%w: %s", errs.ErrBehind, v.Problem)
	}
	if err := r.Await(ctx, revision); err != nil {
		return err
	}
	r.recovery.caughtUp.Store(true)
	return nil
}

// sharedQueryPause returns how long this node waits after a query that several reads have shared,
// so that more share the next one. Only non-voters wait: they exist to take load off the leader,
// and there may be many of them. The leader's cost in the region-verify benchmark depends on this.
func (r *Reads) sharedQueryPause(reads int) time.Duration {
	if !r.o.Nonvoter {
		return 0
	}
	return time.Duration(min(reads-1, 10)) * time.Millisecond
}

// witnessHeader carries the [consensus.Witness] of a query from catchUpWithLeader.
const witnessHeader = "Watchcast-Witness"

// WithWitnessedQueries responds to a query from catchUpWithLeader if its sender and this node make
// a quorum, which saves a round of heartbeats. All other requests go to next. Either way, the
// response to a query includes this node's clock.
func (r *Reads) WithWitnessedQueries(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method == http.MethodHead && req.URL.Path == kvapi.KVPath { // forwarded requests keep their clients' headers
			if reading, ok := r.o.Clock(); ok {
				w.Header().Set(protocol.HeaderClock, reading.String())
			}
			if revision, ok := r.witnessedRevision(req.Context(), req.Header.Get(witnessHeader)); ok {
				w.Header().Set(kvapi.RevisionHeader, strconv.FormatUint(revision, 10))
				return
			}
		}
		next.ServeHTTP(w, req)
	})
}

func (r *Reads) witnessedRevision(ctx context.Context, witness string) (revision uint64, ok bool) {
	t := r.o.Term()
	if witness == "" || t == nil || r.o.Life.Err() != nil {
		return 0, false
	}
	committed := r.o.Consensus.Committed()
	if !r.o.Consensus.IsConfirmedBy(consensus.ParseWitness(witness), t.Number) || r.awaitReadable(ctx, t, committed) != nil {
		return 0, false
	}
	revision, err := UnlessRestoring(r, func() (uint64, error) { return r.o.Machine.Revision(), nil })
	return revision, err == nil
}
