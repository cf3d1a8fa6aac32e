package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Limits for the reply to a timeline request.
const (
	// TimelineBytes limits the keys and previews in a page, unless its first revision alone is
	// larger. JSON needs up to 6 bytes for each, so a page fits the default max_payload.
	TimelineBytes = 128 << 10
	// TimelineTimeout limits the search, including the wait for turns.
	TimelineTimeout = 8 * time.Second
)

// TimelineRequest asks for a page of the history of the keys that match Filter.
type TimelineRequest struct {
	protocol.TimelineQuery
	Filter   fanout.Filter
	MaxBytes int // see [TimelineBytes]
}

// errTimelineTimeout has a code that clients do not retry, because a retry would only add to the
// load.
var errTimelineTimeout = &protocol.Error{
	Code:        protocol.CodeTooLarge,
	Description: fmt.Sprintf("searching the history took more than %v; use a narrower pattern, or retry when the node is less busy", TimelineTimeout),
}

// ReadTimeline returns the JSON reply to a timeline request, over NATS and HTTP. It is a bulk read.
func ReadTimeline(ctx context.Context, pace *Pace, from Store, q TimelineRequest) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TimelineTimeout, errTimelineTimeout)
	defer cancel()
	page, err := from.Timeline(q, func(work func()) error { return pace.Do(ctx, work) })
	if err != nil {
		return nil, err
	}
	release, err := pace.Take(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	var data bytes.Buffer
	err = jsonline.NewEncoder(&data).Encode(page)
	return data.Bytes(), err
}

// timeline returns the query of a timeline request, or nil for another request.
func (h headers) timeline() (*protocol.TimelineQuery, error) {
	if h[protocol.HeaderTimeline] == nil {
		return nil, nil
	}
	var values url.Values
	err := h.read(protocol.HeaderTimeline, "query, such as limit=20, and omit "+protocol.HeaderSince, func(value string) bool {
		var err error
		values, err = url.ParseQuery(value)
		return err == nil && h[protocol.HeaderSince] == nil
	})
	if err != nil {
		return nil, err
	}
	q, err := protocol.ParseTimelineQuery(values)
	return &q, err
}

func (r *responder) sendTimeline(ctx context.Context, q *listingRequest) error {
	request := TimelineRequest{*q.timeline, q.filter, int(min(TimelineBytes, r.conn.MaxPayload()/7))}
	data, err := ReadTimeline(ctx, r.pace, r.store, request)
	if err == nil && int64(len(data)) > r.conn.MaxPayload() {
		data, err = ReadTimeline(ctx, r.pace, fewPreviews{r.store}, request)
	}
	if err == nil && errors.Is(r.send(q.caller, nil, data), nats.ErrMaxPayload) {
		return errHistoryTooLarge(len(data))
	}
	return err
}

// fewPreviews makes a large batch fit in a message. It keeps more previews than the history command
// shows.
type fewPreviews struct{ Store }

func (f fewPreviews) Timeline(q TimelineRequest, turn func(work func()) error) (protocol.Timeline, error) {
	const kept = 32
	page, err := f.Store.Timeline(q, turn)
	for _, r := range page.Revisions {
		for i := kept; i < len(r.Changes); i++ {
			r.Changes[i].Preview = ""
		}
	}
	return page, err
}
