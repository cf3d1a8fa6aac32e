package userdiff

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Path is where a node serves the definitions of its users, on its Raft port.
const Path = "/v1/definitions"

const requestTimeout = 2 * time.Second

// response is what a node serves at [Path].
type response struct {
	Node     string                `json:"node"`
	Cluster  string                `json:"cluster"`
	Stranger bool                  `json:"stranger,omitempty"` // the caller is not a member, and gets no users
	Version  string                `json:"version,omitempty"`  // see [rights.Definitions]
	Users    map[string]definition `json:"users,omitempty"`
}

type definition struct {
	Rights   string      `json:"rights"`
	Password rights.Hash `json:"password,omitzero"`
}

// Serve responds to another node's request at [Path].
func (c *Comparer) Serve(w http.ResponseWriter, r *http.Request) {
	members, caller := c.o.Members(), r.URL.Query()
	if len(members) == 0 { // this node is joining or was removed, so its users do not count
		body, status := errs.ToHTTP(errs.ErrNoLeader)
		errs.WriteJSON(w, status, body)
		return
	}
	served := response{Node: c.o.ID, Cluster: c.o.Cluster()}
	served.Stranger = caller.Get("cluster") != served.Cluster || !isMember(members, raft.ServerID(caller.Get("node")))
	if !served.Stranger {
		own := c.o.Users()
		served.Version, served.Users = own.Version, make(map[string]definition, len(own.ByName))
		for name, user := range own.ByName {
			served.Users[name] = definition{user.Rights, user.Password.Hash()}
		}
	}
	errs.WriteJSON(w, http.StatusOK, served)
}

func isMember(members []raft.Server, id raft.ServerID) bool {
	return slices.ContainsFunc(members, func(m raft.Server) bool { return m.ID == id })
}

// fetch returns a member's definitions. Unlike [transport.Client.Get], it does not limit their size.
func (c *Comparer) fetch(ctx context.Context, member raft.Server) (r response, err error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.o.timeout, requestTimeout))
	defer cancel()
	cluster := c.o.Cluster()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, Path+"?"+url.Values{"node": {c.o.ID}, "cluster": {cluster}}.Encode(), nil)
	if err != nil {
		return r, err
	}
	request.Close = true // requests are rare
	answer, err := c.o.Client.Forward(request, string(member.Address))
	if err != nil {
		return r, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return r, fmt.Errorf("the response is %s", answer.Status)
	}
	if err := json.NewDecoder(answer.Body).Decode(&r); err != nil {
		return r, err
	}
	if r.Node != string(member.ID) || r.Cluster != cluster {
		return r, fmt.Errorf("the node %q of the cluster %q is at its address", r.Node, r.Cluster)
	}
	return r, nil
}

// peer is another member's definitions, compared with one version of this node's. It is immutable.
type peer struct {
	response
	ours        string                // the version of this node's users
	differences map[string]difference // omits the users that are the same

	otherRights    bool // a user is missing on either node, or has other rights
	otherPasswords bool // a user has the same rights, but another password or hash
}

// difference is how another member defines one of this node's users.
type difference struct {
	// hash checks the member's password if it may be the same as this node's, and so are the rights.
	// Otherwise it is nil, and the definitions certainly differ.
	hash *rights.Password
}

// compare takes about a millisecond for each password in clear text.
func compare(own rights.Definitions, theirs response) *peer {
	p := &peer{response: theirs, ours: own.Version, differences: make(map[string]difference)}
	if theirs.Version == "" && !theirs.Stranger { // a node without users has no opinion on them
		return p
	}
	p.otherRights = len(own.ByName) != len(theirs.Users)
	for name, user := range own.ByName {
		other := theirs.Users[name]
		if other.Rights != user.Rights {
			p.differences[name], p.otherRights = difference{}, true
		} else if same, known := user.Password.Compare(other.Password); !known {
			p.differences[name], p.otherPasswords = difference{other.Password.Password()}, true
		} else if !same {
			p.differences[name], p.otherPasswords = difference{}, true
		}
	}
	return p
}
