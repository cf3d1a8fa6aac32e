package catchup

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Watch is a watch as the [Resyncer] sees it. Begin and End take the watch's lock.
type Watch interface {
	Pattern() string
	Schedule() *Schedule
	Begin(Slot) (p Member, due bool) // starts the next resync, if one is due
	End(error)                       // follows each Begin, whatever its result, and calls [Schedule.Dequeue]
}

// Member is a watch during one resync.
type Member interface {
	Pattern() string
	Task() Task
	Replay(context.Context) error // runs a task of kind FetchEvents, which is never shared
	Skip()                        // completes the task without a reply
	Retry(Reason)                 // schedules another kind of resync instead
	Fail(error)                   // ends the watch
}

// Client sends the requests.
type Client interface {
	// Fetch sends a group's request, and gives each member what it is missing.
	Fetch(context.Context, Group) error
	// Limits returns the NATS server's max_payload, and whether the user's permissions are restricted.
	Limits() (maxPayload int64, restricted bool)
	// ForgetDenial lets any node serve reads again, after a denial has moved them to the leader.
	ForgetDenial()
}

// Replies that a watch cannot use, so it retries.
var (
	// The known cluster's leader still sends beacons, so two clusters share the subjects.
	ErrOtherCluster = errors.New("nats: another cluster with the same subjects replied")
	// The node does not know its cluster's ID yet, so only the next beacon can tell which it is.
	ErrUnknownCluster = errors.New("nats: a node replied without its cluster ID, and no beacon from its leader has arrived yet")
)

// resyncAll resyncs watches with as few requests as possible. It returns an error if some of them
// must retry, and the routine reason for which one of them has asked, if any.
func (r *Resyncer) resyncAll(ctx context.Context, slot Slot, watches []Watch) (routine Reason, err error) {
	var raw, lists, changes []Member
	for _, w := range watches {
		p, due := w.Begin(slot)
		if !due {
			continue
		}
		t := p.Task()
		if t.Reason != NoReason && !t.First {
			r.logger.Debug("watch catches up", "pattern", w.Pattern(), "cause", t.Reason.String())
		}
		if t.Reason.IsRoutine() {
			routine = t.Reason
		}
		switch t.Kind {
		case FetchEvents:
			return routine, p.Replay(ctx)
		case FetchProof:
			raw = append(raw, p)
		case FetchList:
			lists = append(lists, p)
		default:
			changes = append(changes, p)
		}
	}
	return routine, cmp.Or(r.resyncAlike(ctx, raw), r.resyncAlike(ctx, lists), r.resyncAlike(ctx, changes))
}

// resyncAlike resyncs watches that need the same kind of request: raw, list or since.
func (r *Resyncer) resyncAlike(ctx context.Context, all []Member) error {
	maxPayload, restricted := r.client.Limits()
	return r.resyncGroups(ctx, r.groups(all, maxPatternBytes(maxPayload), restricted))
}

func (r *Resyncer) resyncGroups(ctx context.Context, groups []Group) (err error) {
	for _, group := range groups {
		err = cmp.Or(r.request(ctx, group), err)
	}
	return err
}

// maxGoneParts limits the requests that replace one that has failed with [kverr.ErrGone]. They are
// sent one at a time, and after a restore they all fail.
const maxGoneParts = 8

// request resyncs watches with one request.
func (r *Resyncer) request(ctx context.Context, group Group) error {
	err := r.client.Fetch(ctx, group)
	switch {
	case err == nil || ctx.Err() != nil || err == ErrOtherCluster || err == ErrUnknownCluster:
		return err
	case group.Kind() == FetchProof && errors.Is(err, nats.ErrPermissionViolation): // it detects only losses of keys that it has seen before
		for _, p := range group.Members {
			p.Skip()
		}
		return nil
	case errors.Is(err, kverr.ErrGone) && group.Members[0].Task().Resumes: // the consumer has asked for these changes
		group.Members[0].Fail(err)
		return nil
	case errors.Is(err, kverr.ErrGone):
		// Nodes forget deletes by prefix, so some of the watches may still catch up.
		if parts := groupsOf(group.Members, byFirstToken, math.MaxInt); len(parts) > 1 && len(parts) <= maxGoneParts {
			return r.resyncGroups(ctx, parts)
		}
		for _, p := range group.Members {
			if p.Task().Floor == group.Floor() {
				p.Retry(ChangesGone)
			}
		}
		return nil
	case r.trySplit(group, err):
		r.client.ForgetDenial() // the denial may have been due to the scope alone
		return r.resyncAlike(ctx, group.Members)
	case errors.Is(err, &protocol.Error{Code: protocol.CodeBadRequest}), errors.Is(err, nats.ErrConnectionClosed),
		errors.Is(err, nats.ErrPermissionViolation): // a retry would fail as well
		for _, p := range group.Members {
			p.Fail(err)
		}
		return nil
	}
	return err
}
