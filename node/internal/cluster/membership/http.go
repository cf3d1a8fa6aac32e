package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"path"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

const (
	// ChangeTimeout is the default for [Options.ChangeTimeout].
	ChangeTimeout     = 10 * time.Second
	maxNewMemberBytes = 4 << 10 // limit for a request body
)

// newMember is the body of POST /v1/members.
type newMember struct {
	ID   string `json:"id"`
	Raft string `json:"raft"`
}

// changeResponse is the response to a change. It lists the members after the change.
type changeResponse struct {
	Membership
	Restart bool `json:"restart,omitempty"` // the added node has shut Raft down and needs a restart to participate
}

// listResponse is the response to GET /v1/members.
type listResponse struct {
	Membership
	Removed bool `json:"removed,omitempty"` // the responding node was removed, so its list may be stale
}

// RegisterHTTP registers the membership endpoints. They call apply to make a change.
func (m *Members) RegisterHTTP(mux *http.ServeMux, apply func(context.Context, change) error) {
	refuse := func(w http.ResponseWriter, err error) {
		body, status := errs.ToHTTP(err)
		errs.WriteJSON(w, status, body)
	}
	mux.HandleFunc("GET "+membersPath, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has(committedOnly) {
			if err := m.awaitCommitted(r.Context()); err != nil {
				refuse(w, err)
				return
			}
		}
		list := m.membership()
		list.Members = m.Members()
		if address, id := m.consensus.LeaderWithID(); r.URL.Query().Has("leader") && string(id) != m.options.ID {
			hostPort, _ := transport.CutAddress(address)
			ctx, cancel := context.WithTimeout(r.Context(), transport.Timeout)
			defer cancel()
			if address == "" {
				refuse(w, errs.ErrNoLeader)
				return
			}
			if err := m.consensus.Peers.Get(ctx, hostPort, membersPath, &list); err != nil {
				refuse(w, fmt.Errorf("%w: %w", errs.ErrNoLeader, err))
				return
			}
		}
		errs.WriteJSON(w, http.StatusOK, listResponse{list, m.Removed.Load()})
	})
	answer := func(w http.ResponseWriter, r *http.Request, c change) {
		ctx, cancel := context.WithTimeout(r.Context(), m.options.ChangeTimeout)
		defer cancel()
		before := m.consensus.Leader()
		if err := m.AwaitCluster(ctx); err != nil {
			if c.verb == verbAdd && m.Joining.Load() { // its reason may quote the caller, which would quote this one
				err = fmt.Errorf("%w: %s is itself waiting to join a cluster; pass a member's address as --join", errs.ErrNoLeader, m.options.ID)
			}
			refuse(w, err)
			return
		}
		if err := apply(ctx, c); err != nil {
			refuse(w, err)
			return
		}
		if c.verb == verbLead {
			m.awaitLeaderChange(ctx, c.id, before)
		}
		restart := c.verb == verbAdd && m.queryMember(ctx, c.id, c.address).Left
		errs.WriteJSON(w, http.StatusOK, changeResponse{m.membership(), restart})
	}
	mux.HandleFunc("POST "+membersPath, func(w http.ResponseWriter, r *http.Request) {
		candidate, err := readNewMember(w, r)
		if err != nil {
			refuse(w, err)
			return
		}
		answer(w, r, change{verb: verbAdd, id: candidate.ID, address: candidate.Raft})
	})
	for route, verb := range map[string]string{"/{id}/promote": verbPromote, "/{id}/demote": verbDemote, "/{id}/lead": verbLead, "/lead": verbLead} {
		mux.HandleFunc("POST "+membersPath+route, func(w http.ResponseWriter, r *http.Request) {
			if err := rejectBrowser(r); err != nil {
				refuse(w, err)
				return
			}
			answer(w, r, change{verb: verb, id: r.PathValue("id")})
		})
	}
	mux.HandleFunc("DELETE "+membersPath+"/{id}", func(w http.ResponseWriter, r *http.Request) {
		answer(w, r, change{verb: verbRemove, id: r.PathValue("id")})
	})
}

// readNewMember reads a well-formed body to its end, where net/http clears the read deadline. Do
// not set another one: if it expired during the change, the connection would stay open, and all its
// later requests would start with a cancelled context.
func readNewMember(w http.ResponseWriter, r *http.Request) (newMember, error) {
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return newMember{}, fmt.Errorf(`%w: send the header Content-Type: application/json, and {"id":…,"raft":"HOST:PORT"}`, errs.ErrBadMember)
	}
	decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxNewMemberBytes))
	decoder.DisallowUnknownFields()
	var candidate newMember
	err := decoder.Decode(&candidate)
	if err == nil && decoder.More() {
		err = errors.New("unexpected data after the object")
	}
	if err != nil {
		return newMember{}, fmt.Errorf(`%w: the body is not {"id":…,"raft":"HOST:PORT"}: %w`, errs.ErrBadMember, jsonerr.Plain(err))
	}
	return candidate, nil
}

// rejectBrowser rejects requests from browsers. CORS does not stop a cross-origin page from sending
// a POST without a body.
func rejectBrowser(r *http.Request) error {
	if r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "" {
		return fmt.Errorf("%w: this request is not accepted from a browser; use watchcast promote, watchcast demote, or another HTTP client", errs.ErrBadMember)
	}
	return nil
}

// awaitLeaderChange waits until this node, which may be a follower, also knows the new leader: id
// if that is set, otherwise any node other than before.
func (m *Members) awaitLeaderChange(ctx context.Context, id, before string) {
	ctx, cancel := context.WithTimeout(ctx, consensus.TransferTimeout)
	defer cancel()
	for ctx.Err() == nil {
		if leader := m.consensus.Leader(); leader != "" && (leader == id || id == "" && leader != before) {
			return
		}
		timing.Sleep(ctx, consensus.LeaderPoll)
	}
}

// change is a membership change, which a node forwards to the leader over HTTP.
type change struct {
	verb    string
	id      string
	address string // Raft address; only for verbAdd
}

const (
	verbAdd     = "add"
	verbPromote = "promote"
	verbDemote  = "demote"
	verbRemove  = "remove"
	verbLead    = "lead" // with an empty ID, any other voter becomes the leader
)

// request returns the HTTP request that forwards the change to another node.
func (c change) request() (method, target string, body any) {
	switch c.verb {
	case verbAdd:
		return http.MethodPost, membersPath, newMember{ID: c.id, Raft: c.address}
	case verbRemove:
		return http.MethodDelete, membersPath + "/" + url.PathEscape(c.id), nil
	}
	return http.MethodPost, path.Join(membersPath, url.PathEscape(c.id), c.verb), nil
}

// ApplyOnLeader applies a change on the leader, forwarding it if necessary. During an election it
// retries until ctx ends.
//
// Applying a change twice is harmless, but if the first response was lost, the retry of a removal
// finds no such member. That counts as success if this node knew the member at first, so a mistyped
// ID still fails.
func (m *Members) ApplyOnLeader(ctx context.Context, c change) error {
	_, known := m.Member(c.id)
	for retry := false; ; retry = true {
		err := m.askOnce(ctx, c)
		if retry && known && c.verb == verbRemove && errors.Is(err, errs.ErrUnknownMember) {
			err = nil
		}
		if err == nil && c.verb == verbRemove && c.id == m.options.ID {
			m.completeRemovalWithin(ctx)
		}
		if err == nil || !errs.Retryable(err) || ctx.Err() != nil || m.life.Closing() {
			return err
		}
		// If ctx ended during the next attempt, the error would blame the leader instead of the
		// node that cannot take over.
		end, limited := ctx.Deadline()
		if errors.Is(err, errs.ErrNoTransfer) && limited && time.Until(end) < m.transferTimeout() {
			return err
		}
		timing.Sleep(ctx, consensus.LeaderPoll)
	}
}

func (m *Members) askOnce(ctx context.Context, c change) error {
	_, _, err := m.host.AwaitLeadership(ctx)
	if err == nil {
		return m.Apply(ctx, c)
	}
	if !errors.Is(err, errs.ErrNotLeader) {
		return err
	}
	address, id := m.consensus.LeaderWithID()
	if address == "" || id == raft.ServerID(m.options.ID) {
		return errs.ErrNotLeader // the leader has changed since AwaitLeadership
	}
	method, path, body := c.request()
	err = m.consensus.Peers.Call(ctx, string(address), method, path, body, nil)
	if remote := (*errs.Remote)(nil); err != nil && !errors.As(err, &remote) {
		return fmt.Errorf("%w: no response from the leader, %s at %s: %w", errs.ErrUnknownChange, id, address, err)
	}
	return err
}

// Apply makes the change on this node, which must be the leader.
func (m *Members) Apply(ctx context.Context, c change) error {
	switch c.verb {
	case verbAdd:
		return m.AddNonvoter(ctx, c.id, c.address)
	case verbPromote:
		return m.Promote(ctx, c.id)
	case verbDemote:
		return m.Demote(ctx, c.id)
	case verbLead:
		return m.Transfer(ctx, c.id)
	}
	return m.Remove(ctx, c.id)
}

// transferTimeout is the longest that a leadership transfer can take to fail.
func (m *Members) transferTimeout() time.Duration {
	return consensus.TransferTimeout + 2*m.options.ElectionTimeout
}
