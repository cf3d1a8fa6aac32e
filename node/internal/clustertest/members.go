package clustertest

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// JoinConfig returns the configuration of a node that joins the cluster of the node through.
func JoinConfig(t *testing.T, through *node.Node, id string) node.Config {
	t.Helper()
	c := SingleWithHTTP(t)
	c.ID, c.Raft, c.Join = id, freeport.Address(t), through.HTTPURL()
	c.ElectionTimeout = ConfigOf(through).ElectionTimeout
	if ConfigOf(through).Routes != "" {
		c.Routes, c.JoinRoutes, c.ClusterSecret = freeport.Address(t), ConfigOf(through).JoinRoutes, ConfigOf(through).ClusterSecret
	}
	return c
}

// StartSeed starts a single node that others can join.
func StartSeed(t *testing.T, adjust ...func(*node.Config)) *node.Node {
	t.Helper()
	c := SingleWithHTTP(t)
	c.ID, c.Raft, c.ElectionTimeout = "n1", freeport.Address(t), ElectionTimeout
	for _, f := range adjust {
		f(&c)
	}
	return StartReady(t, c)
}

// Join starts a node that joins. Cleanup closes it.
func Join(t *testing.T, c node.Config) *node.Node {
	t.Helper()
	var n *node.Node
	var err error
	wait.Eventually(t, "the leader reaches "+c.ID+" in time", func() bool { // on a busy machine this may fail at first
		n, err = node.Start(wait.Bounded(t), c)
		return err == nil || !strings.Contains(err.Error(), context.DeadlineExceeded.Error())
	})
	if err != nil {
		t.Fatalf("%s does not join: %v", c.ID, err)
	}
	t.Cleanup(func() { Shutdown(t, n) })
	return n
}

// AwaitMember waits until n has the member as a voter, or as a non-voter.
func AwaitMember(t *testing.T, n *node.Node, id string, voter bool) {
	t.Helper()
	wait.Eventually(t, id+" is a member", func() bool {
		return slices.ContainsFunc(n.Members(), func(m node.Member) bool { return m.ID == id && m.Voter == voter })
	})
}

// AwaitGone waits until n no longer has the member.
func AwaitGone(t *testing.T, n *node.Node, id string) {
	t.Helper()
	wait.Eventually(t, id+" is no member", func() bool {
		return !slices.ContainsFunc(n.Members(), func(m node.Member) bool { return m.ID == id })
	})
}

// MemberNames returns the members that n has, without values that change by themselves.
func MemberNames(n *node.Node) []string {
	var names []string
	for _, m := range n.Members() {
		kind := " voter"
		if !m.Voter {
			kind = " non-voter"
		}
		names = append(names, m.ID+" "+m.Raft+kind)
	}
	return names
}
