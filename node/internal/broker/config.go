package broker

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats-server/v2/conf"
	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// Config is the part of a nats-server configuration file that the embedded broker uses: users and
// certificates. nats-server itself parses the file, so the settings mean the same. A file with any
// other setting is refused, because the node would ignore it.
type Config struct {
	file     string
	subjects nats.Subjects  // that the permissions in options refer to
	text     []byte         // of the file, without those that it includes
	options  any            // *server.Options, only with the settings in use; see natsOptions
	settings map[string]any // the same, as the file has them
	http     rights.Users   // see HTTPUsers
}

// natsOptions returns the options of nats-server that a file has. It is no method, and the field has no type, for the reason
// that [NATSServer] gives.
func natsOptions(c *Config) *server.Options { return c.options.(*server.Options) }

const maxConfig = 4 << 20 // largest size of the file

// replacedBy names the option of the node that replaces a setting of the file, and its flag.
var replacedBy = map[string]string{
	"listen":       "NATS (--nats)",
	"host":         "NATS (--nats)",
	"net":          "NATS (--nats)",
	"port":         "NATS (--nats)",
	"server_name":  "ID (--id)",
	"max_payload":  "MaxPayload (--max-payload)",
	"no_auth_user": "no users to allow clients without credentials",
	"cluster":      "Routes, JoinRoutes and ClusterSecret (--routes, --join-routes, --cluster-secret); only tls is read from cluster",
}

// ReadConfig reads the file, and expands the keys of its users into permissions for the subjects s. The error wraps
// [errs.ErrConfig], is one line, and identifies the invalid setting.
func ReadConfig(file string, s nats.Subjects) (*Config, error) {
	c, err := parseConfig(file, s)
	if err != nil {
		return nil, errs.BadConfig("%s %s: %s", errs.Field("NATSConfig"), file, oneLine(err))
	}
	return c, nil
}

// oneLine returns the text of an error, of which nats-server makes several lines.
func oneLine(err error) string {
	return strings.Join(strings.FieldsFunc(err.Error(), func(r rune) bool { return r == '\n' }), "; ")
}

func parseConfig(file string, s nats.Subjects) (*Config, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxConfig || !info.Mode().IsRegular() {
		return nil, fmt.Errorf("it must be a regular file of up to %d bytes", maxConfig)
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	tree, options, err := configReaders(file, data)
	if err != nil {
		return nil, err
	}
	parsed, err := tree()
	if err != nil {
		return nil, err
	}
	if err := refuseOtherSettings(parsed); err != nil {
		return nil, err
	}
	settings := plain(parsed).(map[string]any)
	o := &server.Options{}
	if err := withoutKeysErrors(options(o), parsed); err != nil {
		if text := err.Error(); strings.Contains(text, "failed to parse private key") {
			err = fmt.Errorf("%w; the NATS server needs the key without a passphrase", err)
		} else if strings.Contains(text, "PEM data") || strings.Contains(text, "failed to parse") {
			err = fmt.Errorf("%w; the NATS server needs certificates and keys saved as UTF-8 without a byte order mark", err)
		}
		return nil, err
	}
	if err := checkSettings(o, settings["authorization"] != nil); err != nil {
		return nil, err
	}
	if err := expandKeys(o, settings["authorization"], s); err != nil {
		return nil, err
	}
	if err := tighten(o, settings["authorization"], s); err != nil {
		return nil, err
	}
	if settings["websocket"] != nil {
		if err := checkWebsocket(o); err != nil {
			return nil, err
		}
	}
	return &Config{file: file, subjects: s, text: data, options: o, settings: settings}, nil
}

// configReaders returns two functions of nats-server that parse the file: into a tree of settings, and
// into options. nats-server does not accept a byte order mark, so for a file with one they parse the
// decoded text.
func configReaders(file string, data []byte) (tree func() (map[string]any, error), options func(*server.Options) error, err error) {
	decoded, err := textfile.Decode(data)
	if err != nil && bytes.IndexByte(data, 0) >= 0 { // probably UTF-16 without a byte order mark
		return nil, nil, err
	}
	if err != nil || len(decoded) == len(data) { // comments may be in any encoding; checkUser checks the rest
		return func() (map[string]any, error) { return conf.ParseFileWithChecks(file) },
			func(o *server.Options) error { return o.ProcessConfigFile(file) }, nil
	}
	text := string(decoded)
	if includes.MatchString(text) { // nats-server would resolve them in the working directory
		return nil, nil, errors.New("a file with a byte order mark cannot include another; save it as UTF-8 without a byte order mark")
	}
	return func() (map[string]any, error) { return conf.ParseWithChecks(text) },
		func(o *server.Options) error { return o.ProcessConfigString(text) }, nil
}

var includes = regexp.MustCompile(`(?m)^\s*include\s`)

// refuseOtherSettings refuses settings that the node would ignore, or that an option of the node
// replaces.
func refuseOtherSettings(tree map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(tree)) {
		value, variable := unwrap(tree[key])
		switch name := strings.ToLower(key); {
		case name == "authorization" || name == "tls" || name == "websocket":
			if key != name {
				return fmt.Errorf("it sets %q; write %s", key, name)
			}
		case name == "cluster" && onlyTLS(value):
		case replacedBy[name] != "":
			return fmt.Errorf("it sets %q; remove it and use %s", key, replacedBy[name])
		case !variable:
			return fmt.Errorf("it sets %q; remove it: the embedded NATS server accepts only authorization, tls, websocket and cluster.tls. For other options, run an external NATS server and pass its URL as NATSURL (--nats-url)", key)
		}
	}
	return nil
}

// unwrap returns the value that the parser holds, and whether it defines a variable that the file uses.
func unwrap(v any) (value any, variable bool) {
	t, ok := v.(interface {
		Value() any
		IsUsedVariable() bool
	})
	if !ok {
		return v, false
	}
	return t.Value(), t.IsUsedVariable()
}

// plain returns what the parser has read without the positions in the file.
func plain(v any) any {
	value, _ := unwrap(v)
	switch value := value.(type) {
	case map[string]any:
		all := make(map[string]any, len(value))
		for key, v := range value {
			all[key] = plain(v)
		}
		return all
	case []any:
		all := make([]any, len(value))
		for i, v := range value {
			all[i] = plain(v)
		}
		return all
	}
	return value
}

// caFiles returns the values of ca_file in the settings. The options of nats-server have only the CAs
// themselves, in a form that does not tell when they expire.
func caFiles(settings map[string]any) (files []string) {
	for key, value := range settings {
		switch value := value.(type) {
		case map[string]any:
			files = append(files, caFiles(value)...)
		case string:
			if strings.EqualFold(key, "ca_file") {
				files = append(files, value)
			}
		}
	}
	return files
}

func onlyTLS(cluster any) bool {
	settings, ok := cluster.(map[string]any)
	for key := range settings {
		ok = ok && strings.EqualFold(key, "tls")
	}
	return ok
}

// checkSettings refuses settings that nats-server accepts, but that would weaken the node's own users
// or not work beside them.
func checkSettings(o *server.Options, authorization bool) error {
	switch {
	case o.Authorization != "" || o.Username != "" || o.Password != "":
		return errors.New("authorization has a token, or a user and password outside of users; the node cannot restrict such a client; list it in users")
	case o.AuthCallout != nil:
		return errors.New("authorization sets auth_callout; remove it and list the users")
	case len(o.Accounts) > 0: // refuseOtherSettings misses a block that is also used as a variable
		return errors.New("it defines accounts, which the embedded NATS server does not support; list the users in authorization")
	case o.ProxyRequired:
		return errors.New("authorization sets proxy_required; remove it")
	case authorization && len(o.Users)+len(o.Nkeys) == 0:
		return errors.New("authorization has no users; list them, or remove it to allow clients without credentials")
	case o.TLSHandshakeFirst:
		return errors.New("tls sets handshake_first, which the node's own connections do not support; remove it")
	}
	for _, u := range o.Users {
		// With verify_and_map the certificate is the credential.
		if u.Password == "" && !o.TLSMap {
			return fmt.Errorf("the user %q has no password; set one", u.Username)
		}
		if !utf8.ValidString(u.Password) { // clients send UTF-8, so no client could log in
			return fmt.Errorf("the password of the user %q is not UTF-8 text; save the file as UTF-8", u.Username)
		}
		if err := checkUser(u.Username, u.Permissions, u.ProxyRequired); err != nil {
			return err
		}
	}
	for _, u := range o.Nkeys {
		if err := checkUser(u.Nkey, u.Permissions, u.ProxyRequired); err != nil {
			return err
		}
	}
	return nil
}

func checkUser(name string, p *server.Permissions, proxied bool) error {
	switch {
	case !utf8.ValidString(name):
		return fmt.Errorf("the name of the user %q is not UTF-8 text; save the file as UTF-8", name)
	case proxied:
		return fmt.Errorf("the user %q sets proxy_required; remove it", name)
	case p != nil && p.Response != nil:
		// allow_responses overrides denied subjects. The user could send a request to itself,
		// with the subject of an event as the reply subject.
		return fmt.Errorf("the user %q sets allow_responses, which would let it publish events as replies; remove it, and allow the user to publish to the inboxes it replies to", name)
	}
	return nil
}

// HasUsers reports whether clients need credentials.
func (c *Config) HasUsers() bool {
	return c != nil && len(natsOptions(c).Users)+len(natsOptions(c).Nkeys) > 0
}

// HTTPUsers returns the users who can log in over HTTP. While the broker runs, they change with its own.
func (c *Config) HTTPUsers(s nats.Subjects) *rights.Users {
	if c == nil {
		return &rights.Users{}
	}
	c.http.Replace(logins(c), s)
	return &c.http
}

// logins returns the users who can log in over HTTP. A user without a password needs a certificate for NATS.
func logins(c *Config) (all []rights.Login) {
	for _, u := range natsOptions(c).Users {
		if _, standard := u.AllowedConnectionTypes["STANDARD"]; u.Password != "" && (len(u.AllowedConnectionTypes) == 0 || standard) {
			all = append(all, rights.Login{Name: u.Username, Password: u.Password, May: u.Permissions})
		}
	}
	return all
}

// SecuresRoutes reports whether the file has TLS for routes. Both brokers then show a certificate.
func (c *Config) SecuresRoutes() bool { return c != nil && natsOptions(c).Cluster.TLSConfig != nil }

// Certificates returns the certificates that the broker currently shows to clients and to other
// brokers.
func (c *Config) Certificates() (all []tls.Certificate) {
	if c == nil {
		return nil
	}
	for _, config := range []*tls.Config{natsOptions(c).TLSConfig, natsOptions(c).Websocket.TLSConfig, natsOptions(c).Cluster.TLSConfig} {
		if config == nil {
			continue
		}
		if config.GetConfigForClient != nil {
			if latest, err := config.GetConfigForClient(nil); err == nil && latest != nil {
				config = latest
			}
		}
		all = append(all, config.Certificates...)
	}
	return all
}

// CAFiles returns the files with CAs that the configuration names, for clients, browsers and other
// brokers.
func (c *Config) CAFiles() []string {
	if c == nil {
		return nil
	}
	return caFiles(c.settings)
}

// serverOptions returns the settings of the file, without its users; the caller adds the others. The
// certificates for clients are reloaded while the broker runs.
func serverOptions(c *Config, log *slog.Logger) *server.Options {
	if c == nil {
		return &server.Options{}
	}
	if !c.HasUsers() && natsOptions(c).TLSConfig == nil && !c.SecuresRoutes() && c.Websocket() == "" {
		log.Warn("the --nats-config file configures nothing, so NATS clients need no credentials", "file", c.file)
	}
	if natsOptions(c).TLSConfig != nil {
		files := reload.New("NATS TLS files", natsOptions(c).TLSConfig.Clone(), c.readTLS, log)
		natsOptions(c).TLSConfig.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return files.Get(), nil }
	}
	o := *natsOptions(c) // a copy, because the caller replaces the users
	return &o
}

func (c *Config) readTLS() (*tls.Config, error) {
	now, err := ReadConfig(c.file, c.subjects)
	if err == nil && natsOptions(now).TLSConfig == nil {
		err = fmt.Errorf("%s no longer has a tls section", c.file)
	}
	if err != nil {
		return nil, err
	}
	for _, pair := range natsOptions(now).TLSConfig.Certificates { // one that clients refuse does not replace the last one
		if err := textfile.CheckDates(pair); err != nil {
			return nil, fmt.Errorf("%s: %w", c.file, err)
		}
	}
	return natsOptions(now).TLSConfig, nil
}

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

// spell replaces the bcrypt hashes of users by the passwords that their clients have shown, as far as there are such
// clients. When nats-server gets new users, it checks the password of every client again, and accepts no new ones
// meanwhile. With bcrypt, ten clients would take a second, and thousands many minutes. So each password is checked once
// here, before that.
func spell(b *Broker, users []*server.User) {
	wanted := make(map[string]*server.User)
	known := make(map[string]string) // without the hashes of earlier files
	for _, u := range users {
		if password, ok := b.passwords[u.Password]; ok {
			known[u.Password], u.Password = password, password
		} else if rights.Hashed(u.Password) {
			wanted[u.Username] = u
		}
	}
	b.passwords = known
	if len(wanted) == 0 {
		return
	}
	z, err := natsServer(b).Connz(&server.ConnzOptions{Username: true, Limit: b.Server.NumClients() + 1})
	if err != nil {
		b.log.Error("cannot list the clients of the NATS server", "error", err)
		return
	}
	wrong := make(map[[2]string]bool) // by user and password
	for _, c := range z.Conns {
		u, client := wanted[c.AuthorizedUser], natsServer(b).GetClient(c.Cid)
		if u == nil || client == nil {
			continue
		}
		shown := client.GetOpts().Password
		try := [2]string{u.Username, shown}
		switch {
		case shown == u.Password: // spelled already
		case !wrong[try] && !rights.Hashed(shown) && bcrypt.CompareHashAndPassword([]byte(u.Password), []byte(shown)) == nil:
			known[u.Password], u.Password = shown, shown
		default: // the user has a new password, or the client is about to be refused
			wrong[try] = true
			_ = b.Server.DisconnectClientByID(c.Cid) // an error means that it is gone
		}
	}
}
