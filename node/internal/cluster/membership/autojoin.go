package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// autoJoinRetry is the pause between join attempts. A join may be blocked until an operator acts.
const autoJoinRetry = time.Second

// resumeAutoJoin is [Members.Join] for Options.AutoJoin. It does not wait for the cluster.
func (m *Members) resumeAutoJoin() error {
	switch {
	case !m.consensus.Joining: // it has data, or may yet bootstrap
		return nil
	case m.consensus.Store.Last != 0 && m.options.Dir.Admitted(): // asking again could undo a removal
		return m.participate()
	}
	why := "waiting to join: looking for the cluster"
	m.Waiting.Store(&why)
	m.life.Spawn("auto-join", m.autoJoin)
	return nil
}

// autoJoin joins the cluster that the surveyed nodes belong to, and retries without a time limit.
// It first records the join in the data directory, so that this node never bootstraps again, even
// after a restart.
//
// The leader decides as for any other join. In particular, it rejects an empty node whose ID still
// has a vote.
func (m *Members) autoJoin(ctx context.Context) {
	if err := m.options.Dir.BeginJoin(); err != nil {
		m.life.Fail(err)
		return
	}
	m.Joining.Store(true)
	m.Bootstrapping.Store(nil)
	m.rejectAfter(0)
	for {
		err := m.tryJoin(ctx, m.survey(ctx))
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			break
		}
		if errors.Is(err, errs.ErrListen) {
			m.life.Fail(err)
			return
		}
		why := errs.Text(err)
		m.Waiting.Store(&why) // logged periodically while the node is not ready
		timing.Sleep(ctx, autoJoinRetry)
	}
	m.Waiting.Store(nil)
	m.log.Info("accepted by the cluster")
	m.recordServed(m.options.Places)
	m.accepted.Store(true)
	err := m.options.Dir.RecordAdmitted()
	if err == nil {
		err = m.consensus.Participate()
	}
	if err != nil {
		m.life.Fail(err)
		return
	}
	m.finishJoin(ctx)
}

// tryJoin requests membership through each member in turn, until one of them relays the leader's
// decision.
func (m *Members) tryJoin(ctx context.Context, s survey) error {
	members := s.members()
	if len(members) == 0 {
		why := "waiting to join: no node in --auto-join or --peers is in a cluster yet"
		if len(s.failed) > 0 {
			why += "; " + s.firstFailure()
		}
		return errors.New(why)
	}
	first := s.nodes[members[0]]
	for _, address := range members {
		if peer := s.nodes[address]; peer.Cluster != first.Cluster {
			return fmt.Errorf("waiting to join: %s and %s belong to different clusters; stop the node with the wrong data directory, or correct --auto-join", first.ID, peer.ID)
		}
	}
	if !slices.ContainsFunc(members, func(at string) bool { return s.nodes[at].Standing == nil || s.nodes[at].Standing.HasLeader }) {
		why := fmt.Sprintf("waiting to join the cluster of %s: it has no leader", first.ID)
		if slices.Contains(first.Members, m.options.ID) {
			why += fmt.Sprintf("; this data directory is empty, but %s is still a member; if its disk is not mounted, mount it and restart; if most disks are lost, recover from quorum loss", m.options.ID)
		}
		return errors.New(why)
	}
	if err := m.CheckSubjects(ctx, first.Cluster); err != nil {
		return err
	}
	client, err := m.options.JoinClient()
	if err != nil {
		return err
	}
	for _, address := range members {
		switch err = m.requestMembership(ctx, client, "http://"+address); {
		case err == nil:
			return nil
		case errors.Is(err, errs.ErrDuplicateMember) && slices.Contains(s.nodes[address].Members, m.options.ID):
			return fmt.Errorf("this data directory is empty, but %[1]s is still a member of the cluster; if its disk is not mounted, mount it and restart; if the data is lost, run watchcast remove %[1]s on another node, and this node will rejoin", m.options.ID)
		case !errs.Retryable(err) && !errors.Is(err, errNoResponse) && !errors.Is(err, errs.ErrRemoved):
			return fmt.Errorf("waiting to join: rejected by the cluster: %s", errs.Text(err))
		}
	}
	return fmt.Errorf("waiting to join the cluster of %s: %s", first.ID, errs.Text(err))
}

// survey is what an empty node has learned from the nodes in Options.AutoJoin and Options.Peers.
type survey struct {
	nodes  map[string]Introduction // by address
	failed map[string]error        // by address, or by the name that did not resolve
}

// survey queries the initial members, and every address that the names in Options.AutoJoin resolve
// to.
func (m *Members) survey(ctx context.Context) survey {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	s := survey{make(map[string]Introduction), make(map[string]error)}
	var mu sync.Mutex
	var wg sync.WaitGroup
	record := func(address string, peer Introduction, err error) {
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			s.failed[address] = err
		} else {
			s.nodes[address] = peer
		}
	}
	query := func(address string) {
		var peer Introduction
		err := m.consensus.Peers.Get(ctx, address, IdentityPath, &peer)
		record(address, peer, err)
	}
	for _, address := range m.options.Peers {
		wg.Go(func() { query(address) })
	}
	for _, name := range m.options.AutoJoin {
		wg.Go(func() {
			host, port, _ := net.SplitHostPort(name) // validated with the configuration
			ips, err := net.DefaultResolver.LookupHost(ctx, host)
			if err != nil {
				record(name, Introduction{}, err)
			}
			for _, ip := range ips {
				wg.Go(func() { query(net.JoinHostPort(ip, port)) })
			}
		})
	}
	wg.Wait()
	return s
}

// members returns the addresses of the nodes that are in a cluster, sorted.
func (s survey) members() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.nodes)), func(address string) bool { return !s.nodes[address].InCluster })
}

// mustJoin reports whether a cluster exists that was bootstrapped without this data directory. If
// the cluster includes the directory, the other initial members were merely faster, and this node
// has to finish bootstrapping.
func (s survey) mustJoin(self datadir.Identity) bool {
	for _, peer := range s.nodes {
		if peer.InitialMembers[self.Node] == self.Directory || peer.Joined[self.Node] == self.Directory {
			return false
		}
	}
	return len(s.members()) > 0
}

// obstacle returns why bootstrapping might create a second cluster, or "" if every node has
// responded and is empty.
func (s survey) obstacle() string {
	for _, address := range slices.Sorted(maps.Keys(s.nodes)) {
		if peer := s.nodes[address]; peer.InCluster || peer.Cluster != "" {
			return fmt.Sprintf("not bootstrapping, because %s at %s has data of a cluster", peer.ID, address)
		}
	}
	if len(s.failed) > 0 {
		return "waiting to bootstrap until every node in --auto-join responds, in case one of them has data; " + s.firstFailure()
	}
	return ""
}

func (s survey) firstFailure() string {
	address := slices.Min(slices.Collect(maps.Keys(s.failed)))
	return fmt.Sprintf("%s: %v", address, s.failed[address])
}
