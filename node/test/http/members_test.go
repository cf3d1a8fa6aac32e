package http_test

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// ask sends a request with a body, and returns the status and the response.
func ask(t *testing.T, method, url, kind, body string, header ...string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(wait.Bounded(t), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if kind != "" {
		req.Header.Set("Content-Type", kind)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatalf("%s %s: %v", method, url, err)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(data)
}

// TestMembersOverHTTP makes every kind of membership change through a follower.
func TestMembersOverHTTP(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP)
	leader, others := clustertest.Split(t, nodes)
	url := others[0].HTTPURL() + "/v1/members"

	// This node has no Join, and is added by a request to the cluster.
	c := clustertest.JoinConfig(t, leader, "n4")
	c.Nonvoter = true
	n := clustertest.Join(t, c)
	want := func(what string, code int, body string, mentions ...string) {
		t.Helper()
		if code != http.StatusOK {
			t.Fatalf("%s: %d %s", what, code, body)
		}
		for _, m := range mentions {
			if !strings.Contains(body, m) {
				t.Errorf("%s: %s lacks %s", what, body, m)
			}
		}
	}
	clustertest.AwaitMember(t, others[0], "n4", false)
	var m node.Membership
	code, body := ask(t, "GET", url, "", "")
	if err := json.Unmarshal([]byte(body), &m); err != nil || code != 200 || m.Leader != leader.ID() || m.Term != leader.Status().Term || len(m.Members) != 4 {
		t.Fatalf("get: %d %s: %v", code, body, err)
	}
	want("get", code, body, `"id": "n4"`, `"raft": "`+c.Raft+`"`, `"voter": false`, `"leader": true`)
	code, body = ask(t, "GET", leader.HTTPURL()+"/v1/members", "", "")
	want("get from the leader", code, body, `"contact"`, `"ago_ms"`, `"last_index"`)

	code, body = ask(t, "POST", url+"/n4/promote", "", "")
	want("promote", code, body, `"n4"`)
	clustertest.AwaitMember(t, n, "n4", true)
	code, body = ask(t, "POST", url+"/n4/demote", "", "")
	want("demote", code, body, `"n4"`)
	clustertest.AwaitMember(t, n, "n4", false)
	code, body = ask(t, "POST", url, "application/json", `{"id":"n4","raft":"`+c.Raft+`"}`)
	want("add what is there", code, body, `"n4"`)
	code, body = ask(t, "DELETE", url+"/n4", "", "")
	want("remove", code, body)
	clustertest.AwaitGone(t, others[0], "n4")
	code, body = ask(t, "DELETE", url+"/"+leader.ID(), "", "")
	want("remove the leader", code, body)
	clustertest.AwaitGone(t, others[0], leader.ID())
}

// TestBadMembersRequests: each invalid request gets one line of JSON with a code, and changes
// nothing.
func TestBadMembersRequests(t *testing.T) {
	t.Parallel()
	n := clustertest.StartSeed(t)
	before := clustertest.MemberNames(n)
	const kind = "application/json"
	gone := freeport.Address(t)
	for _, c := range []struct {
		name, method, path, kind, body string
		header                         []string
		status                         int
		code, mentions                 string
	}{
		{"no body", "POST", "", kind, "", nil, 400, "bad_member", "the body is not"},
		{"not JSON", "POST", "", kind, "n4", nil, 400, "bad_member", "the body is not"},
		{"another type", "POST", "", kind, `{"id":4}`, nil, 400, "bad_member", "id is a number, but should be a string"},
		{"unknown field", "POST", "", kind, `{"id":"n4","raft":"` + gone + `","vote":true}`, nil, 400, "bad_member", "vote"},
		{"two bodies", "POST", "", kind, `{"id":"n4","raft":"` + gone + `"}{}`, nil, 400, "bad_member", "unexpected data after"},
		{"too long", "POST", "", kind, `{"id":"` + strings.Repeat("x", 8<<10) + `"}`, nil, 400, "bad_member", "too large"},
		{"what a form sends", "POST", "", "text/plain", `{"id":"n4","raft":"` + gone + `"}`, nil, 400, "bad_member", "Content-Type"},
		{"without a type", "POST", "", "", `{"id":"n4","raft":"` + gone + `"}`, nil, 400, "bad_member", "Content-Type"},
		{"no id", "POST", "", kind, `{"raft":"` + gone + `"}`, nil, 400, "bad_member", `the ID is \"\"`},
		{"no address", "POST", "", kind, `{"id":"n4"}`, nil, 400, "bad_member", "Raft address of n4"},
		{"no node there", "POST", "", kind, `{"id":"n4","raft":"` + gone + `"}`, nil, 409, "unreachable", gone},
		{"taken id", "POST", "", kind, `{"id":"n1","raft":"` + gone + `"}`, nil, 409, "duplicate_member", "n1"},
		{"promote an unknown id", "POST", "/n4/promote", "", "", nil, 404, "unknown_member", "n4"},
		{"demote an unknown id", "POST", "/n4/demote", "", "", nil, 404, "unknown_member", "n4"},
		{"promote for another site", "POST", "/n1/promote", "", "", []string{"Origin", "http://evil.example"}, 400, "bad_member", "from a browser"},
		{"demote for another site", "POST", "/n1/demote", "", "", []string{"Sec-Fetch-Site", "cross-site"}, 400, "bad_member", "from a browser"},
		{"lead without another voter", "POST", "/lead", "", "", nil, 409, "last_voter", "no other node"},
		{"an unknown id leads", "POST", "/n4/lead", "", "", nil, 404, "unknown_member", "n4"},
		{"lead for another site", "POST", "/lead", "", "", []string{"Origin", "http://evil.example"}, 400, "bad_member", "from a browser"},
		{"remove an unknown id", "DELETE", "/n4", "", "", nil, 404, "unknown_member", "n4"},
		{"remove an id that is none", "DELETE", "/a%2Fb", "", "", nil, 404, "unknown_member", "a/b"},
		{"remove the last voter", "DELETE", "/n1", "", "", nil, 409, "last_voter", "n1"},
		{"demote the last voter", "POST", "/n1/demote", "", "", nil, 409, "last_voter", "n1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			status, body := ask(t, c.method, n.HTTPURL()+"/v1/members"+c.path, c.kind, c.body, c.header...)
			var e errs.Body
			if err := json.Unmarshal([]byte(body), &e); err != nil || status != c.status || e.Code != c.code || !strings.Contains(body, c.mentions) || strings.Contains(e.Text, "\n") || strings.HasPrefix(e.Text, "node: ") {
				t.Errorf("%d %s (%v); want %d, %s, and %s", status, body, err, c.status, c.code, c.mentions)
			}
			if after := clustertest.MemberNames(n); strings.Join(before, " ") != strings.Join(after, " ") {
				t.Errorf("members = %v, want still %v", after, before)
			}
		})
	}
	for _, path := range []string{"/v1/members", "/v1/members/n1", "/v1/members/n1/promote"} {
		if status, body := ask(t, "PUT", n.HTTPURL()+path, kind, "{}"); status != 405 {
			t.Errorf("PUT %s: %d %s; want 405", path, status, body)
		}
	}
}

// TestRaftPort covers the HTTP requests that the Raft port serves. Anything else sent there is
// harmless.
func TestRaftPort(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID, c.Raft, c.ElectionTimeout = "n1", freeport.Address(t), clustertest.ElectionTimeout
	clustertest.Tuning(&c).OpenFiles = 256 // so that a few connections reach the limit
	n := clustertest.StartReady(t, c)
	addr := clustertest.ConfigOf(n).Raft
	var who membership.Introduction
	if err := clustertest.Inside(n).Consensus.Peers.Get(wait.Bounded(t), addr, membership.IdentityPath, &who); err != nil || who.ID != "n1" || who.Cluster != n.Status().Cluster || !who.InCluster || who.MaxPayload != 1<<20 {
		t.Errorf("identity: %+v, %v", who, err)
	}
	if err := clustertest.Inside(n).Consensus.Peers.Call(wait.Bounded(t), addr, "GET", "/metrics", nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
		t.Errorf("metrics on the Raft port = %v, want 404", err)
	}
	for _, garbage := range []string{"\xff\xfe garbage", "\x07 no call of Raft's", "\r\n\r\n", "BLAH", "GET / HTTP/9\r\n\r\n", strings.Repeat("G", 1<<16)} {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.Write([]byte(garbage))
		conn.Close()
	}
	// The number of idle connections is limited. They are closed with the node.
	var quiet []net.Conn
	wait.Eventually(t, "excess connections are refused", func() bool { // each one has a few seconds to send something
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		quiet = append(quiet, conn)
		return len(quiet) > clustertest.Inside(n).MaxRaftStrangers+16 && clustertest.Inside(n).Consensus.Port.Unsorted() == clustertest.Inside(n).MaxRaftStrangers
	})
	for _, conn := range quiet {
		conn.Close()
	}
	wait.Eventually(t, "closed connections are forgotten", func() bool {
		return clustertest.Inside(n).Consensus.Port.Unsorted() == 0
	})
	clustertest.Join(t, clustertest.JoinConfig(t, n, "n2"))
	clustertest.AwaitMember(t, n, "n2", true)
}
