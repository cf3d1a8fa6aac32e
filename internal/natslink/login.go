package natslink

import (
	"cmp"
	"errors"
	"net/url"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/hint"
)

// LoginHint returns [hint.Newline] for the credentials of a connection if err is a rejected login, otherwise "".
func LoginHint(err error, o *nats.Options) string {
	if o == nil || !errors.Is(err, nats.ErrAuthorization) {
		return ""
	}
	advice := cmp.Or(hint.Newline(o.Password), hint.Newline(o.Token))
	if o.UserInfo != nil {
		_, password := o.UserInfo()
		advice = cmp.Or(advice, hint.Newline(password))
	}
	if o.TokenHandler != nil {
		advice = cmp.Or(advice, hint.Newline(o.TokenHandler()))
	}
	for _, server := range o.Servers {
		if u, err := url.Parse(server); err == nil {
			password, _ := u.User.Password()
			advice = cmp.Or(advice, hint.Newline(cmp.Or(password, u.User.Username())))
		}
	}
	return advice
}
