package kvapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

const (
	streamBuffer = 1024            // changes that are buffered for a slow stream
	streamBytes  = 256 << 20       // the default of Handler.MaxBacklog
	keepAlive    = 5 * time.Second // longest silence on a stream, so that clients soon notice a failed host
	silenceLimit = "12"            // seconds of silence after which they should use another node
	sendBytes    = 32 << 10        // size of a chunk
	chunkEvents  = 1024            // ends a turn in which nothing is sent, because the keys are hidden from the user
)

// SendBuffer is how many unsent bytes the system buffers for the client of a watch.
const SendBuffer = 64 << 10

// watch streams the changes to the keys that match one of the patterns, preceded by their current
// values if the initial parameter is set. An event's ID is the revision up to which the client has
// every change, so a client that reconnects with that ID resumes from there.
func (h *Handler) watch(w http.ResponseWriter, r *http.Request) {
	q, err := parseQueryRepeating(r, "match", "match", "initial", "prev", "lastEventId")
	patterns := q["match"]
	if err == nil {
		err = checkWatched(patterns, r.URL.RawQuery)
	}
	var initial bool
	if err == nil {
		initial, err = flagOf(q, "initial")
	}
	var prev bool
	if err == nil {
		prev, err = flagOf(q, "prev")
	}
	began := time.Now()
	var cluster string
	if err == nil {
		cluster, err = h.node.Cluster(r.Context())
	}
	var after uint64
	var foreign bool
	if err == nil {
		after, foreign, err = positionOf(cmp.Or(r.Header.Get("Last-Event-ID"), q.Get("lastEventId")), cluster)
	}
	user := rights.Of(r.Context())
	for _, pattern := range patterns {
		if err == nil {
			err = user.Watch(pattern)
		}
		if err == nil && initial {
			err = user.List(pattern, true)
		}
		if err == nil && prev {
			err = checkHistory(user, pattern)
		}
		if after != 0 && user.Since(pattern) != nil { // the user may only see what is new
			after, foreign = 0, true
		}
	}
	if err == nil {
		err = h.node.Gone(began)
	}
	if err == nil && after != 0 && h.node.Ahead(r.Context(), after) { // the ID refers to data that the cluster has lost
		after, foreign = 0, true
	}
	if err == nil && !h.streams.enter() {
		err = h.tooManyWatches()
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	s := &stream{
		streams:   &h.streams,
		out:       stall.NewWriter(w, stallTimeout),
		node:      h.node,
		bulk:      h.streams.scans.Turns(),
		began:     began,
		cluster:   cluster,
		hides:     user.Hides(patterns...),
		wantsPrev: prev,
		lastWrite: time.Now(),
	}
	s.resumes = strings.Contains(r.Header.Get("Accept"), "text/event-stream")
	s.wantsTimes = strings.Contains(r.Header.Get("Accept"), timesParameter)
	if initial {
		s.afterReset = errReset
	}
	session := &session{stream: s, handler: h, patterns: patterns, initial: initial, user: user, address: r.RemoteAddr}
	session.serve(w, r, after, foreign)
}

// checkWatched checks the patterns of a watch. A key may contain a comma, so a list with commas
// would silently watch nothing. Only the raw query can show the difference: libraries that encode a
// key write its commas as %2C.
func checkWatched(patterns []string, rawQuery string) error {
	if len(patterns) == 0 {
		return badRequestf("the parameter match is missing; pass a key, as in match=app.color, or a pattern, as in match=app.>")
	}
	for parameter := range strings.SplitSeq(rawQuery, "&") {
		if strings.HasPrefix(parameter, "match=") && strings.Contains(parameter, ",") {
			return badRequestf("a comma does not separate patterns; repeat the parameter, as in match=app.>&match=shared.>, or write %%2C for a comma in a key")
		}
	}
	if err := fanout.CheckPatterns(patterns...); err != nil {
		return protocol.KeyError(err)
	}
	return nil
}

// checkHistory checks that a user may read the history of a pattern, which may be a single key.
func checkHistory(user *rights.User, pattern string) error {
	if key, err := fanout.ParseSubjectForm(pattern); err == nil && user.Get(key, true) == nil {
		return nil
	}
	return user.Since(pattern)
}

func (h *Handler) tooManyWatches() error {
	advice := "add nodes, or watch over NATS, because no setting raises this limit"
	if h.FewFiles {
		advice = "or raise the open-file limit"
	}
	return &protocol.Error{
		Code:        protocol.CodeUnavailable,
		Description: fmt.Sprintf("this node has reached its limit of %d HTTP watches; use another node, %s", h.streams.limit, advice),
	}
}

// addID adds an event ID, which is the text of a [clusterid.Position], without allocating.
func (s *stream) addID(revision uint64) {
	s.write("id: ")
	*s.text = strconv.AppendUint(*s.text, revision, 10)
	s.write("-", clusterid.At(revision, s.cluster).Cluster, "\n")
}

// positionOf returns the revision after which the client resumes, or 0 for a new watch. foreign
// reports that the ID is from another cluster or precedes all changes; the watch then starts over
// with a reset.
func positionOf(id, cluster string) (after uint64, foreign bool, err error) {
	if id == "" {
		return 0, false, nil
	}
	revision, of, named := strings.Cut(id, "-") // a malformed cluster is foreign, not an error
	at, err := clusterid.ParsePosition(revision)
	if err != nil {
		return 0, false, badRequestf("Last-Event-ID is %.100q; send an event ID or a revision", id)
	}
	if named && of != clusterid.At(0, cluster).Cluster {
		return 0, true, nil
	}
	return at.Revision, at.Revision == 0, nil
}

// follow returns a watcher that starts after a revision, or with the next change if that is 0. If
// the changes since then are no longer available, it starts a new watch and sets compacted.
func (h *Handler) follow(ctx context.Context, patterns []string, initial bool, after uint64) (w *fanout.Watcher, compacted bool, err error) {
	opts := []fanout.WatchOption{
		fanout.WithPatterns(patterns[1:]...),
		fanout.WithProgress(),
		fanout.WithBuffer(streamBuffer),
		fanout.WithBufferBytes(h.MaxBacklog),
		fanout.WithPolicy(fanout.DropOldest),
		fanout.Internal(private.Key{}).WithPauses(),
	}
	if after != 0 {
		turns := h.streams.scans.Turns() // a search for changes that the ring lacks is paced like a list
		defer turns.End()                // after a panic
		pace := fanout.Internal(private.Key{}).WithPace(func() error { return turns.Next(ctx) })
		w, err = h.node.Watch(ctx, patterns[0], append(opts, pace, fanout.FromRevision(after+1))...)
		turns.End()
		if _, compacted = errors.AsType[*fanout.CompactedError](err); !compacted {
			return w, false, err
		}
	}
	if initial {
		opts = append(opts, fanout.WithInitial())
	}
	w, err = h.node.Watch(ctx, patterns[0], opts...)
	return w, compacted, err
}
