package dial

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/hint"
	"github.com/watchcast/watchcast/internal/network/natslink"
)

// explainLogins returns a function that adds [natslink.LoginHint] to an error. It wraps the
// handlers in o, so that the hint also covers the secret that they returned last.
func explainLogins(o *nats.Options) func(error) error {
	var latest atomic.Value
	latest.Store("")
	if handler := o.UserInfo; handler != nil {
		o.UserInfo = func() (string, string) {
			user, password := handler()
			latest.Store(hint.Newline(password))
			return user, password
		}
	}
	if handler := o.TokenHandler; handler != nil {
		o.TokenHandler = func() string {
			token := handler()
			latest.Store(hint.Newline(token))
			return token
		}
	}
	return func(err error) error {
		advice := cmp.Or(natslink.LoginHint(err, o), latest.Load().(string))
		if advice == "" || !errors.Is(err, nats.ErrAuthorization) {
			return err
		}
		return fmt.Errorf("%w%s", err, advice)
	}
}
