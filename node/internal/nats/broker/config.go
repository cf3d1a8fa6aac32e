package broker

import (
	"bytes"
	"cmp"
	"crypto/rand"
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
	"sync/atomic"
	"unicode/utf8"

	"github.com/nats-io/nats-server/v2/conf"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Config is the part of a nats-server config file that the embedded server uses: users and
// certificates. nats-server itself parses the file, so the settings mean the same as there. A file
// with any other setting is rejected, because the node would ignore it.
type Config struct {
	file     string
	httpOnly bool                       // from ReadHTTPUsers
	subjects nats.Subjects              // the subjects that the permissions in options refer to
	text     []byte                     // the file's content, without included files
	options  any                        // *server.Options with only the supported settings; see natsOptions
	settings map[string]any             // the same settings, as written in the file
	http     rights.Users               // see HTTPUsers
	users    atomic.Pointer[UsersState] // see Users

	passwords map[string]*rights.Password // by user; NATS and HTTP share them
	flaws     []string                    // see Flaws
	lockedOut map[string]bool             // the users in flaws
	stated    map[string]string           // see statedRights
	gate      rights.Gate                 // see SetGate; nil in the versions that a reload reads
	exposed   clientPorts                 // see ProtectPasswords; zero in the versions that a reload reads
	clearText clientPorts                 // those for which the file allows it

	blocks   map[string]*tlsBlock
	reloaded map[string]*reload.Value[*tlsBlock] // the blocks that the running server reloads
}

// natsOptions returns the nats-server options in a file. It is not a method, and the field is
// untyped, for the reason given at [NATSServer].
func natsOptions(c *Config) *server.Options { return c.options.(*server.Options) }

const maxConfig = 4 << 20 // maximum file size

// replacedBy maps a setting in the file to the flag that replaces it.
var replacedBy = map[string]string{
	"listen":       "--nats",
	"host":         "--nats",
	"net":          "--nats",
	"port":         "--nats",
	"server_name":  "--id",
	"max_payload":  "--max-payload",
	"no_auth_user": "no users to allow clients without credentials",
	"cluster":      "--routes, --join-routes and --cluster-secret; only tls is read from cluster",
}

// ReadConfig reads the file, and expands the keys of its users into permissions for the subjects s.
// The error wraps [errs.ErrConfig], is one line, and identifies the invalid setting.
func ReadConfig(file string, s nats.Subjects) (*Config, error) {
	c, err := parseConfig(file, s)
	if err != nil {
		return nil, errs.BadConfig("%s %s: %s", errs.Field("NATSConfig"), file, oneLine(err))
	}
	return c, nil
}

// ReadHTTPUsers is like [ReadConfig] for a node with external NATS, whose file lists only the users
// of HTTP.
func ReadHTTPUsers(file string, s nats.Subjects) (*Config, error) {
	c, err := parseHTTPUsers(file, s)
	if err != nil {
		return nil, errs.BadConfig("%s %s: %s", errs.Field("HTTPUsersFile"), file, oneLine(err))
	}
	return c, nil
}

func parseHTTPUsers(file string, s nats.Subjects) (*Config, error) {
	c, err := parseConfig(file, s)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"tls", allowNonTLS, "websocket", "cluster"} {
		if len(lookup(c.settings, name)) > 0 {
			return nil, fmt.Errorf("it sets %q, which does not apply to HTTP; keep only authorization", name)
		}
	}
	if o := natsOptions(c); len(o.Users) == 0 || len(logins(c)) < len(o.Users)+len(o.Nkeys) {
		return nil, errors.New("it must list users, each with a name and a password; NKeys and allowed_connection_types do not apply to HTTP")
	}
	c.httpOnly = true
	return c, nil
}

// oneLine joins the lines of a nats-server error.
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
	if err == nil {
		err = rejectOtherSettings(parsed)
	}
	if err != nil {
		return nil, explainSyntax(err, data)
	}
	settings := plain(parsed).(map[string]any)
	o := &server.Options{}
	if err := withoutKeysErrors(options(o), parsed); err != nil {
		err = explainSyntax(err, data)
		if badKey.MatchString(err.Error()) {
			err = fmt.Errorf("%w; the NATS server needs the key without a passphrase", err)
		} else if badPEM.MatchString(err.Error()) {
			err = fmt.Errorf("%w; the NATS server needs certificates and keys saved as UTF-8 without a byte order mark", err)
		}
		return nil, err
	}
	if err := checkSettings(o, settings["authorization"] != nil); err != nil {
		return nil, err
	}
	stated := statedRights(o, settings["authorization"])
	if err := expandKeys(o, settings["authorization"], s); err != nil {
		return nil, err
	}
	written := make(map[string]*server.Permissions)
	for name, p := range grants(o) {
		written[name] = *p
	}
	if err := tighten(o, settings["authorization"], s); err != nil {
		return nil, err
	}
	clearText := clientPorts{nats: o.AllowNonTLS, websocket: o.Websocket.NoTLS} // checkWebsocket overwrites NoTLS
	if settings["websocket"] != nil {
		if err := checkWebsocket(o); err != nil {
			return nil, err
		}
	}
	passwords := make(map[string]*rights.Password)
	for _, u := range o.Users {
		passwords[u.Username] = rights.NewPassword(u.Password)
	}
	c := &Config{
		file: file, subjects: s, text: data, options: o, settings: settings, passwords: passwords, stated: stated, clearText: clearText,
		blocks: readTLSBlocks(o, settings), reloaded: make(map[string]*reload.Value[*tlsBlock]),
	}
	c.audit(written)
	return c, nil
}

// WORKAROUND(nats-io/nats-server): remove when its parser wraps the errors of crypto/tls. The
// patterns match only the end of a message, where no path appears. TestPEMAdvice pins them.
var (
	badKey = regexp.MustCompile(`(?m): tls: failed to parse private key(: (asn1|x509): .*)?$`)
	badPEM = regexp.MustCompile(`(?m): (tls: failed to find any PEM data in (certificate|key) input|failed to parse root ca certificate)$`)
)

// configReaders returns nats-server's two parsers for the file: one into a tree of settings, and
// one into options. nats-server rejects a byte order mark, so if the file has one, they parse the
// decoded text instead.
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

// rejectOtherSettings rejects settings that the node would ignore, or that a node option replaces.
func rejectOtherSettings(tree map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(tree)) {
		value, variable := unwrap(tree[key])
		switch name := strings.ToLower(key); {
		case name == "authorization" || name == "tls" || name == allowNonTLS || name == "websocket":
			if key != name {
				return fmt.Errorf("it sets %q; write %s", key, name)
			}
		case name == "cluster" && onlyTLS(value):
		case name == "users":
			return errors.New("users is outside authorization; move it there, and put every password in quotes, because a character such as a comma ends the block early")
		case replacedBy[name] != "":
			return fmt.Errorf("it sets %q; remove it and use %s", key, replacedBy[name])
		case !variable:
			return fmt.Errorf("it sets %q; remove it: the embedded NATS server accepts only authorization, tls, allow_non_tls, websocket and cluster.tls. For other options, run an external NATS server and pass its URL as --nats-url", key)
		}
	}
	return nil
}

// unwrap returns the value of a parser token, and whether it defines a variable that the file uses.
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

// plain strips the source positions from a parsed value, recursively.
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

func onlyTLS(cluster any) bool {
	settings, ok := cluster.(map[string]any)
	for key := range settings {
		ok = ok && strings.EqualFold(key, "tls")
	}
	return ok
}

// checkSettings rejects settings that nats-server accepts, but that would weaken or conflict with
// the node's built-in users.
func checkSettings(o *server.Options, authorization bool) error {
	switch {
	case o.Authorization != "" || o.Username != "" || o.Password != "":
		return errors.New("authorization has a token, or a user and password outside of users; the node cannot restrict such a client; list it in users")
	case o.AuthCallout != nil:
		return errors.New("authorization sets auth_callout; remove it and list the users")
	case len(o.Accounts) > 0: // rejectOtherSettings misses a block that is also used as a variable
		return errors.New("it defines accounts, which the embedded NATS server does not support; list the users in authorization")
	case o.ProxyRequired:
		return errors.New("authorization sets proxy_required; remove it")
	case authorization && len(o.Users)+len(o.Nkeys) == 0:
		return errors.New("authorization has no users; list them, or remove it to allow clients without credentials")
	case o.TLSHandshakeFirst:
		return errors.New("tls sets handshake_first, which the node's own connections do not support; remove it")
	case o.AllowNonTLS && o.TLSConfig != nil && (o.TLSConfig.ClientAuth != tls.NoClientCert || len(o.TLSPinnedCerts) > 0):
		return errors.New("tls requires client certificates, but allow_non_tls would admit clients without one; remove either")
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

// flag returns the flag that specifies the file.
func (c *Config) flag() string {
	if c.httpOnly {
		return "--http-users-file"
	}
	return "--nats-config"
}

// HasUsers reports whether clients need credentials.
func (c *Config) HasUsers() bool {
	return c != nil && len(natsOptions(c).Users)+len(natsOptions(c).Nkeys) > 0
}

// HTTPUsers returns the users who can log in over HTTP. They are reloaded together with the
// server's users.
func (c *Config) HTTPUsers(s nats.Subjects) *rights.Users {
	if c == nil {
		return &rights.Users{}
	}
	c.http.Replace(logins(c), s)
	return &c.http
}

// logins returns the users who can log in over HTTP. A user without a password needs a certificate
// for NATS.
func logins(c *Config) (all []rights.Login) {
	for _, u := range natsOptions(c).Users {
		if _, standard := u.AllowedConnectionTypes["STANDARD"]; u.Password != "" && (len(u.AllowedConnectionTypes) == 0 || standard) {
			password := c.passwords[u.Username]
			if c.lockedOut[u.Username] { // it stays a user, or HTTP might need no login
				password = rights.NewPassword(rand.Text())
			}
			all = append(all, rights.Login{Name: u.Username, Password: password, May: u.Permissions, Flag: c.flag()})
		}
	}
	return all
}

// SetGate makes a gate review the logins of the file's users, also after a reload. Call it before
// [Start]. c may be nil.
func (c *Config) SetGate(gate rights.Gate) {
	if c != nil {
		c.gate = gate
		c.http.SetGate(gate)
	}
}

// SecuresRoutes reports whether the file configures TLS for routes. Both servers then present a
// certificate.
func (c *Config) SecuresRoutes() bool { return c != nil && natsOptions(c).Cluster.TLSConfig != nil }

// SecretFile returns the file's path if it contains a plaintext password, and otherwise "". A
// password can also come from a variable or an included file.
func (c *Config) SecretFile() string {
	if c != nil && slices.ContainsFunc(natsOptions(c).Users, func(u *server.User) bool {
		return hasPlaintext(u) && bytes.Contains(c.text, []byte(u.Password))
	}) {
		return c.file
	}
	return ""
}

func hasPlaintext(u *server.User) bool { return u.Password != "" && !rights.Hashed(u.Password) }

// serverOptions returns a copy of the file's options, for the caller to complete and to set the
// users in. The client-facing certificates are reloaded while the server runs.
func serverOptions(c *Config, log *slog.Logger) *server.Options {
	if c == nil {
		return &server.Options{}
	}
	if !c.HasUsers() && natsOptions(c).TLSConfig == nil && !c.SecuresRoutes() && c.Websocket() == "" {
		log.Warn("the --nats-config file configures nothing, so NATS clients need no credentials", "file", c.file)
	}
	if slices.ContainsFunc(natsOptions(c).Users, hasPlaintext) {
		log.Warn("the --nats-config file contains plaintext passwords; replace them with bcrypt hashes or NKeys", "file", c.file)
	}
	c.reloadClientTLS(log)
	o := *natsOptions(c) // a copy, because the caller replaces the users
	return &o
}

// checkWebsocket rejects a WebSocket listener that would admit clients that the NATS listener does
// not.
func checkWebsocket(o *server.Options) error {
	w := &o.Websocket
	switch {
	case w.Port == 0:
		return errors.New(`websocket has no port; set one, such as listen: "127.0.0.1:8443"`)
	case w.Username != "" || w.Token != "" || w.NoAuthUser != "" ||
		w.JWTCookie != "" || w.UsernameCookie != "" || w.PasswordCookie != "" || w.TokenCookie != "":
		return errors.New("websocket sets its own credentials, no_auth_user, or a cookie for credentials; remove it: websocket clients log in as the users of authorization")
	case len(o.Users)+len(o.Nkeys) == 0 && len(w.AllowedOrigins) == 0:
		// Any website can make a browser connect to localhost.
		return errors.New(`websocket has no allowed_origins, and clients need no credentials: every web page open in a browser on this host could write; list users, or set the origins, such as allowed_origins: ["http://127.0.0.1:8080"]`)
	}
	w.NoTLS = w.TLSConfig == nil // as for NATS clients
	w.HandshakeTimeout = cmp.Or(w.HandshakeTimeout, handshakeTimeout)
	return nil
}

// Websocket returns the address on which the server listens for WebSocket clients, or "".
func (c *Config) Websocket() string {
	if c == nil || natsOptions(c).Websocket.Port == 0 {
		return ""
	}
	w := &natsOptions(c).Websocket
	return net.JoinHostPort(cmp.Or(w.Host, server.DEFAULT_HOST), strconv.Itoa(max(w.Port, 0))) // -1 means any free port
}
