package node

import (
	"errors"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Timeline implements [service.Store].
func (s store) Timeline(q service.TimelineRequest, turn func(work func()) error) (protocol.Timeline, error) {
	t, err := readState(s, func() (fsm.Timeline, error) { return s.node.machine.Timeline(q.Filter) })
	if err != nil {
		return protocol.Timeline{}, err
	}
	page := protocol.Timeline{Revision: t.Revision, Floor: t.Floor, Revisions: []protocol.TimelineRevision{}, Gaps: []protocol.TimelineGap{}}
	if !q.At.IsZero() {
		if page.Revision, err = t.RevisionAt(q.At, turn); errors.Is(err, fsm.ErrNoHistory) {
			err = errs.ToProtocol(err)
		}
		return page, err
	}
	revisions, more, err := t.Recent(fsm.Page{Before: q.Before, Revisions: q.Limit, MaxBytes: q.MaxBytes, Size: timelineSize}, turn)
	if err != nil {
		return page, err
	}
	page.More = more
	truncated, noUndo, err := t.Losses(revisions, protocol.MaxTimelineGaps, turn)
	if err != nil {
		return page, err
	}
	for _, k := range truncated {
		page.Gaps = append(page.Gaps, protocol.TimelineGap{Key: fanout.SubjectForm(k.Key), Before: k.Revision})
	}
	err = turn(func() {
		for i, versions := range revisions {
			r := timelineRevision(versions)
			r.NoUndo = noUndo[i]
			page.Revisions = append(page.Revisions, r)
		}
	})
	return page, err
}

// timelineSize returns what a version counts toward [service.TimelineBytes].
func timelineSize(v fsm.KeyVersion) int {
	const otherFields = 24
	return len(v.Key) + min(len(v.Value), protocol.PreviewBytes) + len(v.Author.Name) + len(v.Author.Message) + len(v.Type.String()) + len(v.Spelling.String()) + len(v.Place().String()) + otherFields
}

func timelineRevision(versions []fsm.KeyVersion) protocol.TimelineRevision {
	first := versions[0]
	r := protocol.TimelineRevision{Revision: first.Revision, Time: first.Time, Author: first.Author.Name, Verified: first.Author.Verified, Message: first.Author.Message}
	for _, v := range versions {
		r.Changes = append(r.Changes, protocol.TimelineChange{
			Key:     fanout.SubjectForm(v.Key),
			Op:      v.Kind,
			Size:    len(v.Value),
			Preview: protocol.Preview(v.Value),
			Fields:  v.Fields(),
		})
	}
	return r
}
