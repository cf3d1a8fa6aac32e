package node

import (
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/cluster/reads"
)

func (n *Node) newHealthChecker() *health.Checker {
	return health.NewChecker(health.Options{
		Consensus:       n.consensus,
		Machine:         n.machine,
		Members:         n.members,
		Broker:          n.broker,
		Publishing:      n.publishing,
		Registry:        n.registry,
		Dir:             n.dir,
		Life:            n.life,
		Logger:          n.log,
		Users:           n.users.Result,
		ID:              n.config.ID,
		Quotas:          n.config.quotas(),
		ElectionTimeout: n.config.ElectionTimeout,
		CatchUpTimeout:  reads.CatchUpTimeout,
		Recovered:       n.reads.RecoveryEnded,
		Linearize:       n.reads.Linearize,
		RejectedFile:    n.rejectedFile,
		CloseUntrusted:  n.closeUntrusted,
		EndTerm: func(term uint64) {
			if t, _ := n.currentTerm(); t != nil && t.term == term {
				t.cancel()
			}
		},
	})
}

// rejectedFile describes a file that the node reloads while it runs, but cannot use at present. It
// returns "" if there is none.
func (n *Node) rejectedFile() string {
	_, secretsErr := n.config.secrets()
	_, tokenErr := n.config.httpToken()
	switch {
	case n.broker.RejectsUsers() && !n.broker.AwaitsRestart():
		return "users file"
	case secretsErr != nil:
		return "cluster secret file"
	case tokenErr != nil:
		// The problem refers to the log, and the HTTP server logs this only when a request needs
		// the tokens.
		n.log.Error("cannot use the new HTTP tokens; keeping the previous ones", "error", tokenErr)
		return "HTTP token file"
	case n.broker.RejectsCertificate(), n.web.RejectsCertificate(), n.config.raftTLS.Rejected(), n.config.sharedTLS.Rejected():
		return "TLS files"
	case n.broker.AwaitsRestart(): // last, because watchcast restart proceeds if the problem says this
		return "verify_and_map setting and users"
	}
	return ""
}
