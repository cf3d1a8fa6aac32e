package natslink

import (
	"cmp"
	"errors"
	"net/url"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/hint"
)

// LoginHint returns [hint.Newline] for the credentials of a connection if err is a rejected login,
// otherwise "". It calls no handler, which may prompt for the secret, or return the next of several
// candidates.
func LoginHint(err error, o *nats.Options) string {
	if o == nil || !errors.Is(err, nats.ErrAuthorization) {
		return ""
	}
	advice := cmp.Or(hint.Newline(o.Password), hint.Newline(o.Token))
	for _, server := range o.Servers {
		if u, err := url.Parse(server); err == nil {
			password, _ := u.User.Password()
			advice = cmp.Or(advice, hint.Newline(cmp.Or(password, u.User.Username())))
		}
	}
	return advice
}
