package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestWireErrors: each error has the right code and a one-line description, because it is sent in a
// header.
func TestWireErrors(t *testing.T) {
	for _, c := range []struct {
		err  error
		code nats.Code
	}{
		{fanout.CheckKey(""), nats.CodeBadRequest},
		{fanout.CheckKey(strings.Repeat("x", fanout.MaxKeyBytes+1)), nats.CodeTooLarge},
		{fmt.Errorf("%w: there is no key", fsm.ErrNotFound), nats.CodeNotFound},
		{&fsm.ConflictError{Key: "k", Revision: 7}, nats.CodeConflict},
		{fsm.ErrBadBatch, nats.CodeBadRequest},
		{fsm.ErrValueTooLarge, nats.CodeTooLarge},
		{errs.FromRaft(raft.ErrEnqueueTimeout, errs.ErrUnknownOutcome), nats.CodeBusy},
		{errs.FromRaft(raft.ErrNotLeader, errs.ErrUnknownOutcome), nats.CodeUnavailable},
		{errs.FromRaft(raft.ErrLeadershipTransferInProgress, errs.ErrUnknownOutcome), nats.CodeUnavailable},
		{ErrClosed, nats.CodeUnavailable},
		{ErrBehind, nats.CodeUnavailable},
		{ErrNoLeader, nats.CodeUnavailable},
		{errs.FromRaft(raft.ErrLeadershipLost, errs.ErrUnknownOutcome), nats.CodeUnknown},
		{errs.FromRaft(raft.ErrRaftShutdown, errs.ErrUnknownOutcome), nats.CodeUnknown},
		{errs.FromRaft(raft.ErrAbortedByRestore, errs.ErrUnknownOutcome), nats.CodeUnknown},
		{errs.FromRaft(errors.New("disk on fire"), errs.ErrUnknownOutcome), nats.CodeUnknown},
		{fmt.Errorf("%w: %w", ErrUnknownOutcome, context.DeadlineExceeded), nats.CodeUnknown},
		{context.DeadlineExceeded, nats.CodeUnavailable},
		{context.Canceled, nats.CodeInternal},
	} {
		err := errs.ToProtocol(c.err)
		e, ok := errors.AsType[*nats.Error](err)
		if !ok || e.Code != c.code {
			t.Errorf("%v becomes %v; want code %d", c.err, err, c.code)
			continue
		}
		tooLarge := c.code == nats.CodeTooLarge
		if errors.Is(c.err, nats.ErrTooLarge) != tooLarge || errors.Is(err, nats.ErrTooLarge) != tooLarge {
			t.Errorf("%v and %v must match ErrTooLarge only if the code is CodeTooLarge", c.err, err)
		}
		if e.Description == "" || strings.ContainsAny(e.Description, "\r\n") ||
			strings.Contains(e.Description, "fsm: ") || strings.Contains(e.Description, "node: ") {
			t.Errorf("%v is described as %q, want no package prefix", c.err, e.Description)
		}
	}
	if errs.ToProtocol(nil) != nil || errs.FromRaft(nil, errs.ErrUnknownOutcome) != nil {
		t.Error("a nil error was converted to a non-nil one")
	}
}

// TestServiceErrorRemoved: over NATS, the error of a removed node makes clients try another one.
func TestServiceErrorRemoved(t *testing.T) {
	err := errs.ToProtocol(fmt.Errorf("get: %w", ErrRemoved))
	if !errors.Is(err, &nats.Error{Code: nats.CodeUnavailable}) {
		t.Errorf("%v; want code %d", err, nats.CodeUnavailable)
	}
}

// TestErrorNamesMatchEitherSource: a check keeps working when code moves between a Node and its
// Client.
func TestErrorNamesMatchEitherSource(t *testing.T) {
	outcomes := [][2]error{
		{fsm.ErrNotFound, nats.ErrNotFound},
		{fsm.ErrConflict, nats.ErrConflict},
		{ErrUnknownOutcome, nats.ErrUnknownOutcome},
		{ErrQuotaExceeded, nats.ErrQuotaExceeded},
	}
	for i, outcome := range outcomes {
		for _, err := range []error{outcome[0], outcome[1], errs.ToProtocol(outcome[0])} {
			for j, names := range outcomes {
				for _, name := range names {
					if got := errors.Is(err, name); got != (i == j) {
						t.Errorf("errors.Is(%q, %q) = %v", err, name, got)
					}
				}
			}
		}
	}
	for _, err := range []error{ErrNoLeader, ErrBehind, nats.ErrUnavailable, errs.ToProtocol(ErrNoLeader)} {
		if errors.Is(err, ErrNotLeader) {
			t.Errorf("%q matches ErrNotLeader; want the kinds of ErrUnavailable to stay distinct", err)
		}
	}
}
