package nats

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/nats/protocol"
)

// findInbox makes sure that replies go to an inbox that the user may subscribe to. If the default inbox is denied, it
// switches to the user's private one. The default comes first because an external NATS setup may route replies only
// there. The caller must hold permissionCheck.
func (c *Client) findInbox(ctx context.Context) error {
	current := c.answers.inbox()
	denied, err := c.askBroker(ctx, toSubscribe, current)
	if !denied {
		return err
	}
	other := c.otherInbox(current)
	if other == "" {
		return inboxForbidden(current)
	}
	if denied, err = c.askBroker(ctx, toSubscribe, other); denied {
		return inboxForbidden(current + " or " + other)
	}
	if err == nil {
		c.answers.moveTo(c.o.Conn, other)
	}
	return err
}

// otherInbox returns a subject in the private inbox, or in the default one if current is already private. It returns ""
// if the application has chosen a prefix, or if the connection has no user name.
func (c *Client) otherInbox(current string) string {
	if prefix := c.o.Conn.Opts.InboxPrefix; prefix != "" && prefix+"." != nats.InboxPrefix {
		return ""
	}
	user := userOf(c.o.Conn)
	if user == "" {
		return ""
	}
	if private := protocol.PrivateInbox(user) + "."; !strings.HasPrefix(current, private) {
		return private + nuid.Next() + ".*"
	}
	return nats.NewInbox() + ".*"
}

// userOf returns the name or public NKey that a connection logs in with, or "". As in nats.go, the URL takes precedence.
func userOf(conn *nats.Conn) string {
	if u, err := url.Parse(conn.ConnectedUrl()); err == nil && u.User != nil {
		if _, ok := u.User.Password(); !ok {
			return "" // a token, which must stay secret
		}
		return u.User.Username()
	}
	if conn.Opts.UserInfo != nil {
		user, _ := conn.Opts.UserInfo()
		return user
	}
	return cmp.Or(conn.Opts.User, conn.Opts.Nkey)
}

// isInbox reports whether a subject is in the default inbox or a private one.
func isInbox(subject string) bool { return strings.HasPrefix(subject, "_INBOX") }
