package nats

import (
	"cmp"
	"net/url"
	"os"
	"os/user"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/authorname"
)

// defaultAuthor returns the connection's user, or else login@host.
func defaultAuthor(o *nats.Options) string {
	return authorname.Clean(cmp.Or(o.User, userInURLs(o), localAuthor()))
}

// userInURLs returns the first user named in the server URLs. A name without a password is a token, which must
// stay secret.
func userInURLs(o *nats.Options) string {
	for _, server := range append([]string{o.Url}, o.Servers...) {
		if !strings.Contains(server, "://") {
			server = "nats://" + server
		}
		if u, err := url.Parse(server); err == nil {
			if password, _ := u.User.Password(); password != "" {
				return u.User.Username()
			}
		}
	}
	return ""
}

var localAuthor = sync.OnceValue(func() string {
	login := "uid" + strconv.Itoa(os.Getuid()) // containers often have no entry for their user
	if u, err := user.Current(); err == nil {
		login = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		return login + "@" + host
	}
	return login
})
