package node

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// startup says what [Start] is doing. With a long log a start may take minutes. It is empty once all
// parts run.
type startup struct {
	stage   atomic.Pointer[func() string]
	metrics []prometheus.Collector // metrics of the parts, until they are registered
}

// at sets the current stage. Any goroutine may call the function, which describes the stage and its
// progress.
func (s *startup) at(stage func() string) { s.stage.Store(&stage) }

func (s *startup) done() { s.stage.Store(nil) }

func (s *startup) String() string {
	if stage := s.stage.Load(); stage != nil {
		return "starting: " + (*stage)()
	}
	return ""
}

const (
	startupReport = 5 * time.Second // between two log lines during the start
	startupRepeat = time.Minute     // between two equal log lines
)

// reportStartup logs what the node is doing or waiting for, until it is ready for the first time.
func (n *Node) reportStartup(ctx context.Context) {
	began := time.Now()
	var said string
	var at time.Time
	for {
		lifecycle.Pause(ctx, n.config.tuning.StartupReport)
		if ctx.Err() != nil || n.life.Closing() || n.members.Removed.Load() || n.Err() != nil { // these are logged elsewhere
			return
		}
		switch state := n.unready(); {
		case state == "":
			if said != "" {
				n.log.Info("ready", "after", time.Since(began).Round(time.Second))
			}
			return
		case state == said && time.Since(at) < startupRepeat:
			continue
		case state == noLeader:
			n.log.Warn("waiting for a leader; is a quorum of the nodes up and connected?")
			said, at = state, time.Now()
		default:
			n.log.Info("not ready yet", "state", state)
			said, at = state, time.Now()
		}
	}
}
