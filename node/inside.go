package node

import "github.com/watchcast/watchcast/node/internal/inside"

func init() {
	inside.TuningOf = func(config any) *inside.Tuning { return &config.(*Config).tuning }
	inside.PartsOf = func(node any) inside.Parts { return node.(*Node).parts() }
}

func (n *Node) parts() inside.Parts {
	return inside.Parts{
		Config:      &n.config,
		Dir:         n.dir,
		Ring:        n.ring,
		Machine:     n.machine,
		Broker:      n.broker,
		Consensus:   n.consensus,
		Web:         n.web,
		Publishing:  n.publishing,
		Members:     n.members,
		Life:        n.life,
		RestoreGate: &n.restore.gate,
		Leads:       func() bool { term, _ := n.currentTerm(); return term != nil },
		Unready:     n.unready,
	}
}
