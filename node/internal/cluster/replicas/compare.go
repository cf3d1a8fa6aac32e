// Package replicas compares the members' copies of the store, on an operator's request. Nothing
// reacts to the result.
//
// The node that receives the request picks its current revision, and every member hashes its state
// at that revision. A member that has moved on undoes the later changes with the events in its
// ring. A marker in the Raft log would also align the members, but it is a write and needs a new
// log format. The history cannot serve either, because it may be off, and omits keys with a TTL.
package replicas

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// DigestPath is where a node serves its [Digest], on its Raft port.
const DigestPath = "/v1/digest"

const (
	attempts       = 3 // while members are overtaken
	leaderTimeout  = 10 * time.Second
	leaderPoll     = 100 * time.Millisecond
	keepAlive      = time.Second      // hashing can take any time, so a member sends a space this often
	silenceLimit   = 10 * time.Second // for a member that sends nothing
	maxAnswerBytes = 1 << 20
)

// The values of [Member.Result].
const (
	Same     = "same"     // as more than half of the compared members
	Differs  = "differs"  // from more than half of them
	Disputed = "disputed" // they disagree, and no state has such a majority
	Unknown  = "unknown"  // it could not be compared
)

// Comparison is the body of /v1/compare.
type Comparison struct {
	Revision uint64   `json:"revision"`
	Members  []Member `json:"members"` // sorted by ID
}

// Member is the result for one member.
type Member struct {
	ID     string `json:"id"`
	Result string `json:"result"`
	Digest
	Error string `json:"error,omitempty"` // why Result is Unknown
}

// answer is the body of [DigestPath].
type answer struct {
	Node    string `json:"node"`
	Cluster string `json:"cluster"`
	Digest
	Error     string `json:"error,omitempty"`
	Overtaken bool   `json:"overtaken,omitempty"` // a newer revision may work
}

// Comparer serves both sides of a comparison. It keeps no state between requests.
type Comparer struct {
	Replica
	ID        string
	Cluster   func() string
	Servers   func() []raft.Server
	Linearize func(context.Context) error // waits until Replica has every acknowledged write
	Peers     *transport.Client
}

// ServeComparison responds with a [Comparison] of all members.
func (c Comparer) ServeComparison(w http.ResponseWriter, r *http.Request) {
	for attempt := 1; ; attempt++ {
		revision, err := c.currentRevision(r.Context())
		if err != nil {
			body, status := errs.ToHTTP(err)
			errs.WriteJSON(w, status, body)
			return
		}
		members, overtaken := c.collect(r.Context(), revision)
		if agree := judge(members); !agree || !overtaken || attempt == attempts {
			errs.WriteJSON(w, http.StatusOK, Comparison{revision, members})
			return
		}
	}
}

// currentRevision waits out an election or a short restore.
func (c Comparer) currentRevision(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, leaderTimeout, errs.ErrNoLeader)
	defer cancel()
	for {
		err := c.Linearize(ctx)
		if err == nil {
			return c.Machine.Revision(), nil
		}
		if errors.Is(err, errs.ErrNoLeader) {
			err = errs.ErrNoLeader // the cause only describes the last attempt
		}
		if timing.Sleep(ctx, leaderPoll); ctx.Err() != nil || errors.Is(err, errs.ErrClosed) || errors.Is(err, errs.ErrRemoved) {
			return 0, err
		}
	}
}

// collect queries all members simultaneously, so that each has few changes to undo.
func (c Comparer) collect(ctx context.Context, revision uint64) (members []Member, overtaken bool) {
	servers := c.Servers()
	answers := make([]answer, len(servers))
	var wg sync.WaitGroup
	for i, server := range servers {
		wg.Go(func() { answers[i] = c.ask(ctx, server, revision) })
	}
	wg.Wait()
	for i, a := range answers {
		members = append(members, Member{ID: string(servers[i].ID), Digest: a.Digest, Error: a.Error})
		overtaken = overtaken || a.Overtaken
	}
	slices.SortFunc(members, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return members, overtaken
}

// judge sets each member's Result, and reports whether those with a hash agree.
func judge(members []Member) (agree bool) {
	holders, compared, most := map[Digest]int{}, 0, 0
	for _, m := range members {
		if m.Hash != "" {
			compared++
			holders[m.Digest]++
			most = max(most, holders[m.Digest])
		}
	}
	for i := range members {
		switch m := &members[i]; {
		case m.Hash == "":
			m.Result = Unknown
		case compared == 1 && len(members) > 1:
			m.Result, m.Error = Unknown, "no other member returned a hash"
		case most <= compared/2:
			m.Result = Disputed
		case holders[m.Digest] == most:
			m.Result = Same
		default:
			m.Result = Differs
		}
	}
	return most == compared
}

func (c Comparer) ask(ctx context.Context, server raft.Server, revision uint64) answer {
	if string(server.ID) == c.ID {
		return c.answer(ctx, revision)
	}
	a, err := c.fetch(ctx, string(server.Address), revision)
	if request, ok := errors.AsType[*url.Error](err); ok {
		err = request.Err // the URL's scheme does not reflect TLS
	}
	switch {
	case err != nil:
		return answer{Error: fmt.Sprintf("no response from %s: %v; check that it is running and reachable", server.Address, err)}
	case a.Error == "" && (a.Node != string(server.ID) || a.Cluster != c.Cluster()):
		return answer{Error: fmt.Sprintf("another node responds at %s: %s of cluster %s", server.Address, a.Node, a.Cluster)}
	}
	return a
}

func (c Comparer) fetch(ctx context.Context, address string, revision uint64) (a answer, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("%s?revision=%d", DigestPath, revision), nil)
	if err != nil {
		return a, err
	}
	giveUp := func() { cancel(fmt.Errorf("silent for %v", silenceLimit)) }
	silence := time.AfterFunc(silenceLimit, giveUp)
	response, err := c.Peers.Forward(request, address)
	silence.Stop()
	if err != nil {
		return a, err
	}
	defer response.Body.Close()
	// A rejection is an errs.Body, which sets a.Error.
	err = json.NewDecoder(io.LimitReader(stall.NewReader(response.Body, silenceLimit, giveUp), maxAnswerBytes)).Decode(&a)
	return a, err
}

// ServeDigest responds to another member at [DigestPath].
func (c Comparer) ServeDigest(w http.ResponseWriter, r *http.Request) {
	revision, err := strconv.ParseUint(r.URL.Query().Get("revision"), 10, 64)
	if err != nil {
		errs.WriteJSON(w, http.StatusBadRequest, errs.Body{Code: "bad_request", Text: "revision must be a number"})
		return
	}
	transport.LeaveLimit(r.Context())
	done := make(chan answer)
	go func() { done <- c.answer(r.Context(), revision) }()
	w.Header().Set("Content-Type", "application/json")
	for { // a failed write ends the request's context, and with it the goroutine
		select {
		case a := <-done:
			_ = json.NewEncoder(w).Encode(a)
			return
		case <-time.After(keepAlive):
			_, _ = io.WriteString(w, " ")
			_ = http.NewResponseController(w).Flush()
		}
	}
}

func (c Comparer) answer(ctx context.Context, revision uint64) answer {
	digest, err := c.digest(ctx, revision)
	if err != nil {
		return answer{Error: err.Error(), Overtaken: errors.Is(err, errOvertaken)}
	}
	return answer{Node: c.ID, Cluster: c.Cluster(), Digest: digest}
}
