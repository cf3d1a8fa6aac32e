package publishing

import "time"

// LatestLeader returns the leader of the latest term in a beacon, and when it began to publish. The
// term is 0 until the first beacon.
func (p *Publishing) LatestLeader() (node string, term uint64, began time.Time) {
	if a := p.announced.Load(); a != nil {
		return a.node, a.term, a.began
	}
	return "", 0, time.Time{}
}
