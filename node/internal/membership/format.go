package membership

import (
	"context"
	"fmt"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// AllKnow returns an error that names a member which does not know a format of the log. For one that does not answer, it
// takes what that member told before: a cluster has to go on with a dead node.
func (n *Members) AllKnow(ctx context.Context, format int) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range n.servers() {
		if s.ID == n.self() {
			continue
		}
		_, err := n.meet(ctx, s)
		known, ok := n.formats.Load(s.ID)
		if !ok {
			return fmt.Errorf("%w: every node must support this, and %s did not report its version: %w; start it, or remove it from the cluster", errs.ErrOldMember, s.ID, err)
		}
		if known.(int) < format {
			return fmt.Errorf("%w: %s runs an older version, which does not support this; upgrade all nodes", errs.ErrOldMember, s.ID)
		}
	}
	return nil
}
