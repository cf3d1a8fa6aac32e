package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// TestWatchMembersSlow: a slow consumer delays no one. Afterwards it receives one value, the
// newest, however many changes there were.
func TestWatchMembersSlow(t *testing.T) {
	n := &Node{members: membership.New(membership.Options{}, nil, nil, lifecycle.New())} // a node in which nothing else changes
	_, changed := n.members.Roster.Get()
	n.members.Roster.Set(membership.Membership{Members: []membership.Member{}})
	select {
	case <-changed:
		t.Error("an unchanged value is yielded again")
	default:
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	entered, release := make(chan struct{}), make(chan struct{})
	var seen []string
	wg.Go(func() {
		for m := range n.WatchMembers(ctx) {
			seen = append(seen, m.Leader)
			switch m.Leader {
			case "":
				close(entered)
				<-release
			case "last":
				cancel()
			}
		}
	})
	wait.Receive(t, "the callback starts", entered)
	for i := range 1000 {
		n.members.Roster.Set(membership.Membership{Leader: fmt.Sprint(i)})
	}
	n.members.Roster.Set(membership.Membership{Leader: "last"})
	close(release)
	wait.Within(t, "the consumer", func() struct{} { wg.Wait(); return struct{}{} })
	if !slices.Equal(seen, []string{"", "last"}) {
		t.Errorf("the consumer received %q, want only the first and the last value", seen)
	}
}
