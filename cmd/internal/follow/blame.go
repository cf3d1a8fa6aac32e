package follow

import (
	"fmt"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
)

// Blame adds the likely cause to an error that cannot name it. With layers, a program or a check
// sees only merged names, so it cannot say which layer to correct. With sealed values, a report
// omits what it has said.
func (k *Source) Blame(good, rejected *fanout.State, err error) error {
	if !k.Scope.Layered && !k.opened {
		return err
	}
	return fmt.Errorf("%s; %s", mirror.Suspects(good, rejected, 1), sealing.Reason(err)) // first, because a report cuts a long reason
}
