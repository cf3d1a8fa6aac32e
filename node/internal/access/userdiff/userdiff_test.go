package userdiff

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Nodes in place of a password for the user app.
const (
	down       = "is down"
	silent     = "never responds"
	previous   = "runs 0.21"
	noUsers    = "has no users"
	revoked    = "lacks the user"
	restricted = "has other rights"
	removed    = "has removed the first node"
	otherNode  = "is another node that lacks the user"
	foreign    = "is in another cluster that lacks the user"
)

// member is a node's users, and its Raft port.
type member struct {
	state atomic.Pointer[string]
	users atomic.Pointer[rights.Definitions]
}

func (m *member) set(state string) {
	users := rights.Definitions{Version: rand.Text(), ByName: map[string]rights.Definition{"UNKEY": {Rights: "all"}}}
	switch state {
	case previous, noUsers:
		users = rights.Definitions{}
	case revoked, otherNode, foreign:
	case restricted:
		users.ByName["app"] = rights.Definition{Rights: "read", Password: rights.NewPassword("old")}
	default:
		users.ByName["app"] = rights.Definition{Rights: "write", Password: rights.NewPassword(state)}
	}
	m.state.Store(&state)
	m.users.Store(&users)
}

func (m *member) current() rights.Definitions { return *m.users.Load() }

// cluster is voters, of which the first has just started.
type cluster struct {
	*Comparer
	t       *testing.T
	servers []raft.Server
	nodes   []*member
	fetches atomic.Int32
}

func startFirst(t *testing.T, states ...string) *cluster {
	c := &cluster{t: t}
	options := func(i int) Options {
		o := Options{ID: fmt.Sprint(i), Cluster: func() string { return "c" }, Users: c.nodes[i].current, Logger: wait.Logger(t)}
		o.Members = func() []raft.Server {
			if *c.nodes[i].state.Load() == removed {
				return c.servers[1:]
			}
			return c.servers
		}
		o.VersionOf = func(id string) (string, bool) {
			m := c.nodes[id[0]-'0']
			return m.current().Version, *m.state.Load() != down
		}
		switch states[i] {
		case otherNode:
			o.ID = "other"
		case foreign:
			o.Cluster = func() string { return "other" }
		}
		return o
	}
	for i, state := range states {
		m := new(member)
		m.set(state)
		c.nodes = append(c.nodes, m)
		peer := &Comparer{o: options(i)}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			c.fetches.Add(1)
			if state := *m.state.Load(); state == down || state == previous {
				http.NotFound(w, r)
			} else if state == silent {
				<-r.Context().Done()
			} else {
				peer.Serve(w, r)
			}
		}))
		t.Cleanup(server.Close)
		c.servers = append(c.servers, raft.Server{ID: raft.ServerID(fmt.Sprint(i)), Address: raft.ServerAddress(server.Listener.Addr().String())})
	}
	o := options(0)
	o.Client = transport.NewClient(nil, nil, nil, nil, transport.Budget{})
	t.Cleanup(o.Client.Close)
	o.timeout = time.Hour
	ctx := wait.Bounded(t)
	if c.Comparer = Start(ctx, o, c.servers); ctx.Err() != nil {
		t.Fatalf("with %q, the start waits for a silent node", states)
	}
	return c
}

// change gives a node another state, and lets the first one notice.
func (c *cluster) change(node int, state string) {
	c.nodes[node].set(state)
	c.update(c.t.Context())
}

func (c *cluster) logIn(password string) error {
	ctx := wait.Bounded(c.t)
	return c.Review(ctx, "app", password, c.nodes[0].current().ByName["app"].Password.Check(ctx, password))
}

// want checks a login, and then the result of the next update.
func (c *cluster) want(when, password string, admitted bool) {
	c.t.Helper()
	var wantErr error
	if !admitted {
		wantErr = rights.ErrHeldBack
	}
	err := c.logIn(password)
	if !slices.ContainsFunc(c.nodes, func(m *member) bool { return *m.state.Load() == silent }) {
		c.update(c.t.Context())
	}
	if !errors.Is(err, wantErr) || slices.Contains(c.HeldBack(), "app") == admitted {
		c.t.Errorf("%s: holds back %v, and the login returns %v; want admitted: %v", when, c.HeldBack(), err, admitted)
	}
}

func hashOf(t *testing.T, password string) string {
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return string(hash)
}

func TestStartingNodeHoldsBackOnlyAgainstAMajority(t *testing.T) {
	t.Parallel()
	hash := func(password string) string { return hashOf(t, password) }
	for _, row := range []struct {
		states   []string
		admitted bool
	}{
		{[]string{"old", "old", "old"}, true},
		{[]string{"old", "old", silent}, true},
		{[]string{"old", revoked, revoked}, false},
		{[]string{"old", "new", "new"}, false},
		{[]string{"old", restricted, revoked}, false},
		{[]string{"old", revoked, revoked, revoked, down}, false},
		{[]string{"old", revoked, "old"}, true},
		{[]string{"old", revoked, down}, true},
		{[]string{"old", revoked}, true},
		{[]string{"old", revoked, previous}, true},
		{[]string{"old", noUsers, noUsers}, true},
		{[]string{"old", removed, removed}, false},
		{[]string{"old", removed, "old"}, true},
		{[]string{hash("old"), hash("old"), hash("old")}, true},
		{[]string{hash("old"), "old", "old"}, true},
		{[]string{"old", hash("old"), hash("old")}, true},
		{[]string{hash("old"), hash("new"), hash("new")}, false},
		{[]string{hash("old"), "new", revoked}, false},
		{[]string{hash("old"), hash("new"), hash("old")}, true},
		{[]string{"old", hash("new"), hash("new")}, false},
	} {
		startFirst(t, row.states...).want(strings.Join(row.states, ", "), "old", row.admitted)
	}
}

func TestUserIsHeldBackUntilTheNodesAgree(t *testing.T) {
	t.Parallel()
	c := startFirst(t, "old", "new", "new")
	c.change(1, down)
	c.want("while one of the majority restarts", "old", false)
	c.change(1, "new")
	c.change(0, "older")
	c.want("with another outdated file", "older", false)
	c.change(0, hashOf(t, "new"))
	c.want("with the majority's password", "new", true)
	c.change(1, revoked)
	c.change(2, revoked)
	c.want("while a later change is rolled out", "new", true)

	c = startFirst(t, "new", "old", "old")
	c.change(1, "new")
	c.want("once a second node has the file", "new", true)
}

func TestNodeThatStartedFirstComparesLater(t *testing.T) {
	t.Parallel()
	c := startFirst(t, hashOf(t, "old"), down, down)
	c.want("alone", "old", true)
	c.change(1, hashOf(t, "new"))
	c.change(2, hashOf(t, "new"))
	c.want("with a majority", "old", false)

	c = startFirst(t, "old", down, down)
	c.change(0, "new")
	c.change(1, "old")
	c.change(2, "old")
	c.want("after a reload", "new", true)
	if got := c.Result().OtherPasswords; !slices.Equal(got, []string{"1", "2"}) {
		t.Errorf("members with other passwords = %v, want both", got)
	}
}

// TestOnlyTheMemberItselfCounts: an address may have been reused.
func TestOnlyTheMemberItselfCounts(t *testing.T) {
	t.Parallel()
	for _, impostor := range []string{otherNode, foreign} {
		c := startFirst(t, "old", revoked, impostor)
		c.want("one voter "+impostor, "old", true)
		if got := c.Result().OtherRights; !slices.Equal(got, []string{"1"}) {
			t.Errorf("one voter %s: members with other rights = %v, want only 1", impostor, got)
		}
	}
}

// TestLoginWaitsForNoOtherNode: each node has its own hashes, and the others freeze while the first
// one is fetching from them.
func TestLoginWaitsForNoOtherNode(t *testing.T) {
	t.Parallel()
	for theirs, want := range map[string]error{"old": nil, "new": rights.ErrHeldBack} {
		c := startFirst(t, hashOf(t, "old"), hashOf(t, theirs), hashOf(t, theirs))
		c.update(t.Context())
		if got := c.fetches.Load(); got != 2 {
			t.Errorf("%d fetches of two unchanged versions", got)
		}
		c.nodes[1].set(silent)
		c.nodes[2].set(silent)
		ctx, thaw := context.WithCancel(t.Context())
		updated := make(chan struct{})
		go func() { c.update(ctx); close(updated) }()
		wait.Eventually(t, "both fetches hang", func() bool { return c.fetches.Load() == 4 })
		if err := wait.Within(t, "the login", func() error { return c.logIn("old") }); !errors.Is(err, want) || c.fetches.Load() != 4 {
			t.Errorf("the others have the %s password: the login returns %v after %d fetches, want %v after 4", theirs, err, c.fetches.Load(), want)
		}
		thaw()
		wait.Receive(t, "the update ends", updated)
	}
}

func TestPasswordOfTheMajorityIsNotCalledWrong(t *testing.T) {
	t.Parallel()
	c := startFirst(t, hashOf(t, "old"), hashOf(t, "new"), "new")
	for password, want := range map[string]error{"new": rights.ErrHeldBack, "guess": rights.ErrWrongPassword} {
		if err := c.logIn(password); !errors.Is(err, want) {
			t.Errorf("login with %q: %v, want %v", password, err, want)
		}
	}
}

func TestOnlyMembersGetDefinitionsAndNoClearText(t *testing.T) {
	t.Parallel()
	const password = "the password of app"
	c := startFirst(t, password, password)
	for query, served := range map[string]bool{"node=1&cluster=c": true, "node=2&cluster=c": false, "node=1&cluster=other": false, "": false} {
		w := httptest.NewRecorder()
		c.Serve(w, httptest.NewRequest(http.MethodGet, Path+"?"+query, nil))
		var r response
		if err := json.Unmarshal(w.Body.Bytes(), &r); err != nil {
			t.Fatal(err)
		}
		if (r.Users != nil) != served || served && !rights.Hashed(r.Users["app"].Password.Bcrypt) || strings.Contains(w.Body.String(), password) {
			t.Errorf("%q gets %s; want hashes: %v", query, w.Body, served)
		}
	}
}
