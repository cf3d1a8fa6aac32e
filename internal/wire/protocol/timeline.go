package protocol

import (
	"fmt"
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
)

// HeaderTimeline in a since request asks for the [Timeline] of the pattern. Its value is an encoded
// [TimelineQuery]. The reply is a single message.
const HeaderTimeline = "Kv-Timeline"

// Limits of a [Timeline].
const (
	DefaultTimelineRevisions = 20
	MaxTimelineRevisions     = 1000
	MaxTimelineGaps          = 10
	PreviewBytes             = 160 // of each value
)

// TimelineQuery selects a page of a [Timeline]. Over NATS and HTTP it is written as a URL query.
type TimelineQuery struct {
	// Limit is the maximum number of revisions, up to MaxTimelineRevisions. Default:
	// DefaultTimelineRevisions.
	Limit int
	// Before selects only lower revisions. Default: start with the newest.
	Before uint64
	// At asks only for the [Timeline].Revision at which the keys had the state of this time.
	At time.Time
}

// Encode is the inverse of [ParseTimelineQuery].
func (q TimelineQuery) Encode() string {
	values := url.Values{"limit": {strconv.Itoa(DefaultTimelineRevisions)}}
	if q.Limit != 0 {
		values.Set("limit", strconv.Itoa(q.Limit))
	}
	if q.Before != 0 {
		values.Set("before", strconv.FormatUint(q.Before, 10))
	}
	if !q.At.IsZero() {
		values.Set("at", q.At.UTC().Format(time.RFC3339Nano))
	}
	return values.Encode()
}

// ParseTimelineQuery parses the parameters limit, before and at, and rejects all others. The error
// is an [*Error].
func ParseTimelineQuery(values url.Values) (TimelineQuery, error) {
	q := TimelineQuery{Limit: DefaultTimelineRevisions}
	for name, all := range values {
		var err error
		text, valid, want := values.Get(name), false, "only limit, before or at"
		switch name {
		case "limit":
			q.Limit, err = strconv.Atoi(text)
			valid, want = q.Limit >= 1 && q.Limit <= MaxTimelineRevisions, fmt.Sprintf("one number from 1 to %d", MaxTimelineRevisions)
		case "before":
			q.Before, err = strconv.ParseUint(text, 10, 64)
			valid, want = q.Before > 0, "one revision, such as 41"
		case "at":
			q.At, err = time.Parse(time.RFC3339, text)
			valid, want = !q.At.IsZero(), "one time, such as 2026-12-21T10:00:00Z"
		}
		if err != nil || !valid || len(all) != 1 {
			return TimelineQuery{}, &Error{CodeBadRequest, fmt.Sprintf("the parameter %.40q is %.40q; pass %s", name, text, want)}
		}
	}
	return q, nil
}

// Timeline is a page of the history of all keys that match a pattern. It is sent as JSON, over NATS
// and HTTP.
type Timeline struct {
	// Revision is that of the store, or the result for [TimelineQuery].At.
	Revision uint64 `json:"revision"`
	// Floor is the revision up to which changes may be missing, because they were evicted or
	// history was off. After it, only a key's own limit and purges drop versions.
	Floor uint64 `json:"floor"`
	// Revisions lists the changes, newest first. A revision is never split between pages.
	Revisions []TimelineRevision `json:"revisions"`
	// More means that there are older revisions. Pass the last one as [TimelineQuery].Before to get
	// them.
	More bool `json:"more"`
	// Gaps lists the keys whose own limit has dropped changes from this page or the following ones:
	// the newest MaxTimelineGaps, newest first.
	Gaps []TimelineGap `json:"gaps"`
}

// TimelineGap means that the changes to a key before a revision are missing.
type TimelineGap struct {
	Key    string `json:"key"`    // in its subject form
	Before uint64 `json:"before"` // the revision of its oldest version
}

// TimelineRevision is what one write or batch did to the matching keys.
type TimelineRevision struct {
	Revision uint64           `json:"revision"`
	Time     time.Time        `json:"time,omitzero"`
	Author   string           `json:"author,omitempty"`
	Verified bool             `json:"verified,omitempty"`
	Message  string           `json:"message,omitempty"`
	Changes  []TimelineChange `json:"changes"` // in key order
	// NoUndo means that the matching keys cannot be reverted to the revision before this one,
	// because a version is gone.
	NoUndo bool `json:"no_undo,omitempty"`
}

// TimelineChange is one version of a key, with only the start of its value.
type TimelineChange struct {
	Key     string          `json:"key"` // in its subject form
	Op      keyhistory.Kind `json:"op"`
	Size    int             `json:"size"`              // of the value, in bytes
	Preview string          `json:"preview,omitempty"` // see [Preview]
	form.Fields
}

// Preview returns up to [PreviewBytes] from the start of a value, or "" if that is not text.
func Preview(value []byte) string {
	if len(value) > PreviewBytes {
		value = value[:PreviewBytes]
		for range utf8.UTFMax - 1 { // drop a character that is cut in two
			if r, size := utf8.DecodeLastRune(value); r == utf8.RuneError && size == 1 {
				value = value[:len(value)-1]
			}
		}
	}
	if !utf8.Valid(value) {
		return ""
	}
	return string(value)
}
