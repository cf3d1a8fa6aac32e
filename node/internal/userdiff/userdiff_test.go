package userdiff

import (
	"bytes"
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
	"github.com/watchcast/watchcast/node/internal/rights"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Nodes in place of a password for the user app.
const (
	down       = "is down"
	silent     = "never responds"
	previous   = "runs 0.20"
	noUsers    = "has no users"
	revoked    = "lacks the user"
	restricted = "has other rights"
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
	case revoked:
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
}

func startFirst(t *testing.T, states ...string) *cluster {
	c := &cluster{t: t}
	options := func(i int) Options {
		return Options{ID: fmt.Sprint(i), Cluster: func() string { return "c" }, Users: c.nodes[i].current, Logger: wait.Logger(t)}
	}
	for i, state := range states {
		m := new(member)
		m.set(state)
		c.nodes = append(c.nodes, m)
		peer := &Comparer{o: options(i)}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if state := *m.state.Load(); state == down || state == previous {
				http.NotFound(w, r)
			} else if state == silent {
				<-t.Context().Done()
			} else {
				peer.Serve(w, r)
			}
		}))
		t.Cleanup(server.Close)
		c.servers = append(c.servers, raft.Server{ID: raft.ServerID(peer.o.ID), Address: raft.ServerAddress(server.Listener.Addr().String())})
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
	c.update(c.t.Context(), Node{
		Members: func() []raft.Server { return c.servers },
		VersionOf: func(id string) (string, bool) {
			m := c.nodes[id[0]-'0']
			return m.current().Version, *m.state.Load() != down
		},
	})
}

func (c *cluster) want(when, password string, admitted bool) {
	c.t.Helper()
	err := c.nodes[0].current().ByName["app"].Password.Check(c.t.Context(), password)
	var want []string
	if !admitted {
		want = []string{"app"}
	}
	if got := c.Result().Refused; !slices.Equal(got, want) || errors.Is(err, rights.ErrWrongPassword) == admitted {
		c.t.Errorf("%s: refused %v, and the login returns %v; want admitted: %v", when, got, err, admitted)
	}
}

func hashOf(t *testing.T, password string) string {
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return string(hash)
}

func TestStartingNodeRefusesOnlyAgainstAMajority(t *testing.T) {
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
		{[]string{hash("old"), hash("old"), hash("old")}, true},
		{[]string{hash("old"), "old", "old"}, true},
		{[]string{"old", hash("old"), hash("old")}, true},
		{[]string{hash("old"), hash("new"), hash("new")}, false},
		{[]string{hash("old"), "new", revoked}, false},
		{[]string{"old", hash("new"), hash("new")}, false},
	} {
		startFirst(t, row.states...).want(strings.Join(row.states, ", "), "old", row.admitted)
	}
}

func TestRefusalLastsUntilTheNodesAgree(t *testing.T) {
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

// A value that depended only on the password would let anyone who sees it test guesses.
func TestNoResponseRepeatsAPoint(t *testing.T) {
	t.Parallel()
	c := startFirst(t, "old")
	body, _ := json.Marshal(request{"app": pointFor("app", "guess")})
	seen := [][]byte{pointFor("app", "old"), pointFor("app", "guess")}
	for range 2 {
		w := httptest.NewRecorder()
		c.Serve(w, httptest.NewRequest(http.MethodPost, Path, bytes.NewReader(body)))
		var r response
		if err := json.Unmarshal(w.Body.Bytes(), &r); err != nil {
			t.Fatal(err)
		}
		for _, point := range [][]byte{r.Users["app"].Own, r.Users["app"].Yours} {
			if point == nil || slices.ContainsFunc(seen, func(other []byte) bool { return bytes.Equal(point, other) }) {
				t.Errorf("the point %x is missing, or not blinded with a new key", point)
			}
			seen = append(seen, point)
		}
	}
}
