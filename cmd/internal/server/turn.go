package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/watchcast/watchcast/node"
)

const (
	// turnPath is that of the key which a node holds while it restarts. The leader could grant turns without a key, but
	// it restarts itself, and the next leader would not know of them. And nodes of release 979dd27 can write a key, so
	// the first upgrade from that release is safe, too.
	turnPath = "/v1/kv/" + node.RestartKey
	// turnTime is how long the key lives if it is not deleted. The node must have ended by then. After that, the
	// leader does not hear from it, which holds back the others as well.
	turnTime = 2 * time.Minute
	restarts = " restarts, and holds the key watchcast.restart for at most two minutes"

	// A voter is well if it has answered the leader within lastHeard, and lacks at most lastLag log entries.
	lastHeard = time.Second
	lastLag   = 1024
)

// turn is the right of a command to restart its node. Only one command of a cluster has it at a time.
type turn struct {
	httpFlags
	token    string // random; the value of the key is the node's id, a blank, and this
	revision uint64 // of the key; 0 if this node does not hold it
}

// take gives this node its turn. It returns a [notYet] while another node has it, or while the cluster cannot do
// without this one. A node without others needs no turn.
func (t *turn) take(ctx context.Context) error {
	self, alone, err := t.spared(ctx)
	if err != nil || alone {
		return err
	}
	var written struct {
		Revision uint64 `json:"revision"`
	}
	path, value := turnPath+"?ttl="+turnTime.String(), self+" "+t.token
	err = t.send(ctx, http.MethodPut, path, value, "If-None-Match", "*", &written)
	if err != nil {
		switch holder, revision := t.holder(ctx); holder {
		case value: // the answer to an earlier attempt was lost
			err = t.send(ctx, http.MethodPut, path, value, "If-Match", revision, &written)
		case "":
		default:
			id, _, _ := strings.Cut(holder, " ")
			err = notYet(id + restarts)
		}
	}
	if err != nil {
		return err
	}
	t.revision = written.Revision
	// Another node may have ended after the first check, and had its turn. From here on, none ends.
	if _, _, err = t.spared(ctx); err != nil {
		t.release(ctx)
	}
	return err
}

// holder returns the value of the key, and its ETag; "" if there is none.
func (t *turn) holder(ctx context.Context) (value, revision string) {
	resp, err := t.ask(ctx, http.MethodGet, turnPath)
	if err != nil {
		return "", ""
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, shownReason))
	if err != nil || resp.StatusCode != http.StatusOK {
		return "", ""
	}
	return string(text), resp.Header.Get("ETag")
}

// release lets the next node have its turn. If that fails, the key expires.
func (t *turn) release(ctx context.Context) {
	if t.revision > 0 {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tryTime)
		defer cancel()
		t.send(ctx, http.MethodDelete, turnPath, "", "If-Match", fmt.Sprintf(`"%d"`, t.revision), nil)
		t.revision = 0
	}
}

// spared returns nil if the cluster can do without this node, and its id. alone reports that no other node needs it: there
// is none, or this one was removed.
func (t *turn) spared(ctx context.Context) (id string, alone bool, err error) {
	var self node.Status
	if err := t.send(ctx, http.MethodGet, "/v1/status", "", "", "", &self); err != nil {
		return "", false, err
	}
	var all listed
	if err := t.send(ctx, http.MethodGet, "/v1/members?leader", "", "", "", &all); err != nil {
		if t.send(ctx, http.MethodGet, "/v1/members", "", "", "", &all) == nil && all.Removed {
			return self.ID, true, nil
		}
		return "", false, err
	}
	if missing := missed(all.Members, self.ID, self.Revision); len(missing) > 0 {
		return "", false, notYet("the cluster needs this node because others are down or behind: " + strings.Join(missing, ", "))
	}
	return self.ID, len(all.Members) == 1, nil
}

// missed returns the voters that must be well before the node self restarts, and are not. members are from the leader,
// and revision is one that the log has reached.
func missed(members []node.Member, self string, revision uint64) (missing []string) {
	for _, m := range members {
		if m.Contact != nil {
			revision = max(revision, m.Contact.LastIndex)
		}
	}
	voters, well := 0, 0
	for _, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		switch c := m.Contact; {
		case m.ID == self:
		case m.Leader, c != nil && c.AgoMS <= lastHeard.Milliseconds() && c.LastIndex+lastLag >= revision:
			well++
		default:
			missing = append(missing, m.ID)
		}
	}
	if well > voters/2 {
		return nil // the others are a majority, even if one of them is down
	}
	return missing // none if there are only two voters: writes fail whenever one of them restarts
}

// send sends a request to the node, and decodes the answer into answer unless that is nil. header is a condition; empty:
// none.
func (t *turn) send(ctx context.Context, method, path, body, header, value string, answer any) error {
	req, err := t.request(ctx, method, path, strings.NewReader(body))
	if err != nil {
		return err
	}
	if header != "" {
		req.Header.Set(header, value)
	}
	resp, err := t.do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		if answer == nil {
			return nil
		}
		if err := json.NewDecoder(resp.Body).Decode(answer); err != nil {
			return fmt.Errorf("%s sent an unexpected response; is this a Watchcast node's --http?", t.HTTP)
		}
		return nil
	case http.StatusPreconditionFailed:
		return notYet("another node" + restarts)
	case http.StatusInsufficientStorage:
		return errors.New("the store is full, and a leader that runs 0.4 then rejects the key " + node.RestartKey +
			"; delete some keys, or restart the nodes by hand, one at a time")
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		text, _ := io.ReadAll(io.LimitReader(resp.Body, shownReason))
		var failure struct{ Error string }
		if json.Unmarshal(text, &failure) != nil {
			failure.Error = strings.TrimSpace(string(text))
		}
		return notYet(failure.Error)
	}
	return refusal(t.HTTP, resp)
}
