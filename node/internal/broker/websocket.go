package broker

import (
	"cmp"
	"errors"
	"net"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// websocketHandshake is the default limit for the handshake of a browser.
const websocketHandshake = 5 * time.Second

// checkWebsocket refuses a listener that would admit clients whom the listener for NATS clients does
// not admit.
func checkWebsocket(o *server.Options) error {
	w := &o.Websocket
	switch {
	case w.Port == 0:
		return errors.New(`websocket has no port; set one, such as listen: "127.0.0.1:8443"`)
	case w.Username != "" || w.Token != "" || w.NoAuthUser != "" || w.JWTCookie != "" || w.UsernameCookie != "" || w.PasswordCookie != "" || w.TokenCookie != "":
		return errors.New("websocket sets its own credentials, no_auth_user, or a cookie for credentials; remove it: websocket clients log in as the users of authorization")
	case len(o.Users)+len(o.Nkeys) == 0 && len(w.AllowedOrigins) == 0:
		// A page of any site can have the browser connect to localhost.
		return errors.New(`websocket has no allowed_origins, and clients need no credentials: every web page open in a browser on this host could write; list users, or set the origins, such as allowed_origins: ["http://127.0.0.1:8080"]`)
	}
	w.NoTLS = w.TLSConfig == nil // as for NATS clients
	w.HandshakeTimeout = cmp.Or(w.HandshakeTimeout, websocketHandshake)
	return nil
}

// Websocket returns the address at which the broker listens for browsers, or "".
func (c *Config) Websocket() string {
	if c == nil || natsOptions(c).Websocket.Port == 0 {
		return ""
	}
	w := &natsOptions(c).Websocket
	return net.JoinHostPort(cmp.Or(w.Host, server.DEFAULT_HOST), strconv.Itoa(max(w.Port, 0))) // -1 stands for a free port
}
