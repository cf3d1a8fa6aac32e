package rights

import (
	"context"
	"errors"

	"github.com/watchcast/watchcast/internal/network/natserr"
)

// ErrHeldBack means that this node does not decide on a login, which another node may accept.
var ErrHeldBack = errors.New(natserr.HeldBack)

// Gate holds back some of the users that a node's file lists. Any goroutine may call its methods.
type Gate interface {
	// Review returns the result of a login, which is either [ErrHeldBack] or own, the result
	// according to this node's file. It may run bcrypt, but never waits for another node.
	Review(ctx context.Context, name, password string, own error) error
	// HeldBack returns the sorted users whose connections must end. It does not block.
	HeldBack() []string
}
