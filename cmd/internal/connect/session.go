package connect

import (
	"strings"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

// SubjectFlags are the flags for the roots of the nodes' subjects.
type SubjectFlags struct {
	WatchRoot string `placeholder:"SUBJECT" default:"watch" help:"Root of the event subjects (default: ${default})."`
	KVRoot    string `name:"kv-root" placeholder:"SUBJECT" default:"kv" help:"Root of the request subjects (default: ${default})."`
}

func (s SubjectFlags) roots() nats.Subjects { return nats.Subjects{Watch: s.WatchRoot, KV: s.KVRoot} }

// Session is a client and its connection.
type Session struct {
	*nats.Client
	Conn *natsgo.Conn
	URL  string // the server's URL, without credentials

	subjects nats.Subjects
	loggedIn bool // with credentials, so the user may have limited rights
}

// Close closes the client and its connection.
func (s *Session) Close() {
	s.Client.Close()
	s.Conn.Close()
}

// Open connects to a server. It first checks for flags that no server could accept.
func Open(c ServerFlags, s SubjectFlags, reporter *Reporter, o nats.ClientOptions) (*Session, error) {
	roots := s.roots()
	err := roots.Check()
	if err == nil {
		err = c.check(roots)
	}
	if err != nil {
		return nil, UsageErrorf("%s", ErrorText(err))
	}
	conn, err := c.connect(roots, reporter)
	if err != nil {
		return nil, err
	}
	o.Conn, o.Subjects = conn, roots
	client, err := nats.NewClient(o)
	if err != nil {
		conn.Close()
		return nil, UsageErrorf("%s", strings.ReplaceAll(ErrorText(err), "ClientOptions.Timeout", "--timeout"))
	}
	loggedIn := c.User+c.Creds+c.Nkey+c.TLSCert != "" || strings.Contains(c.Server, "@")
	return &Session{client, conn, conn.ConnectedUrlRedacted(), roots, loggedIn}, nil
}
