package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"time"

	"github.com/watchcast/watchcast/internal/jsonerr"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/httpapi"
	"github.com/watchcast/watchcast/node/internal/transport"
)

const (
	// ChangeTimeout is the usual value of [Options.ChangeTimeout].
	ChangeTimeout = 10 * time.Second
	maxNewMember  = 4 << 10 // bytes of a request's body
)

// newMember is the body of POST /v1/members.
type newMember struct {
	ID   string `json:"id"`
	Raft string `json:"raft"`
}

// changed is the answer to a change: the members after it.
type changed struct {
	Membership
	Restart bool `json:"restart,omitempty"` // the added node has ended its Raft, and takes part only after a restart
}

// listed is the answer to a request for the members.
type listed struct {
	Membership
	Removed bool `json:"removed,omitempty"` // the node that answers was removed, so its list may be out of date
}

// RegisterHTTP registers the handlers of the membership. They have apply make the changes.
func (n *Members) RegisterHTTP(mux *http.ServeMux, apply func(context.Context, change) error) {
	refuse := func(w http.ResponseWriter, err error) {
		body, status := errs.ToHTTP(err)
		httpapi.WriteJSON(w, status, body)
	}
	mux.HandleFunc("GET "+membersPath, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has(committedOnly) {
			if err := n.awaitCommitted(r.Context()); err != nil {
				refuse(w, err)
				return
			}
		}
		m := n.membership()
		m.Members = n.Members()
		if address, id := n.Consensus.Raft.LeaderWithID(); r.URL.Query().Has("leader") && string(id) != n.options.ID {
			hostPort, _ := transport.CutAddress(address)
			ctx, cancel := context.WithTimeout(r.Context(), transport.Timeout)
			defer cancel()
			if address == "" {
				refuse(w, errs.ErrNoLeader)
				return
			}
			if err := n.Peers.Get(ctx, hostPort, membersPath, &m); err != nil {
				refuse(w, fmt.Errorf("%w: %w", errs.ErrNoLeader, err))
				return
			}
		}
		httpapi.WriteJSON(w, http.StatusOK, listed{m, n.Removed.Load()})
	})
	answer := func(w http.ResponseWriter, r *http.Request, c change) {
		ctx, cancel := context.WithTimeout(r.Context(), n.options.ChangeTimeout)
		defer cancel()
		before := n.Consensus.Leader()
		if err := n.AwaitCluster(ctx); err != nil {
			refuse(w, err)
			return
		}
		if err := apply(ctx, c); err != nil {
			refuse(w, err)
			return
		}
		if c.verb == verbLead {
			n.hearOfLeader(ctx, c.id, before)
		}
		restart := c.verb == verbAdd && n.ask(ctx, c.id, c.address).Left
		httpapi.WriteJSON(w, http.StatusOK, changed{n.membership(), restart})
	}
	mux.HandleFunc("POST "+membersPath, func(w http.ResponseWriter, r *http.Request) {
		m, err := n.readNewMember(w, r)
		if err != nil {
			refuse(w, err)
			return
		}
		answer(w, r, change{verb: verbAdd, id: m.ID, address: m.Raft})
	})
	for route, verb := range map[string]string{"/{id}/promote": verbPromote, "/{id}/demote": verbDemote, "/{id}/lead": verbLead, "/lead": verbLead} {
		mux.HandleFunc("POST "+membersPath+route, func(w http.ResponseWriter, r *http.Request) {
			if err := fromProgram(r); err != nil {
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

func (n *Members) readNewMember(w http.ResponseWriter, r *http.Request) (newMember, error) {
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return newMember{}, fmt.Errorf(`%w: send the header Content-Type: application/json, and {"id":…,"raft":"HOST:PORT"}`, errs.ErrBadMember)
	}
	decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxNewMember))
	decoder.DisallowUnknownFields()
	var m newMember
	err := decoder.Decode(&m)
	if err == nil && decoder.More() {
		err = errors.New("unexpected data after the object")
	}
	if err != nil {
		return newMember{}, fmt.Errorf(`%w: the body is not {"id":…,"raft":"HOST:PORT"}: %w`, errs.ErrBadMember, jsonerr.Plain(err))
	}
	// Reading the body has a shorter deadline than the change. An error means that the connection
	// is gone.
	http.NewResponseController(w).SetReadDeadline(time.Now().Add(2 * n.options.ChangeTimeout))
	return m, nil
}

// fromProgram refuses requests of browsers. A page of another site may have a browser send a POST
// without a body, and CORS does not prevent it.
func fromProgram(r *http.Request) error {
	if r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "" {
		return fmt.Errorf("%w: this request is not accepted from a browser; use watchcast promote, watchcast demote, or another HTTP client", errs.ErrBadMember)
	}
	return nil
}
