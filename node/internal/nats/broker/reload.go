package broker

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// reloader applies changes to the users in the config file to the running node.
type reloader struct {
	broker       *Broker
	log          *slog.Logger
	started      *Config        // the file as it was when the server started
	seen         *Config        // the newest valid version
	cas          *x509.CertPool // the CAs against which the clients were last checked
	heldBack     []string       // the users whose clients were last disconnected
	rejected     string         // why the current file was rejected, or ""
	needsRestart string         // changed settings that need a restart
}

// followFile polls the file once per [reload.Period].
func (b *Broker) followFile(ctx context.Context, file *Config) {
	f := reloader{broker: b, log: logging.Unlimited(b.log), started: file, seen: file}
	if config := natsOptions(file).TLSConfig; config != nil && config.ClientAuth == tls.RequireAndVerifyClientCert {
		f.cas = config.ClientCAs // as at startup, although the files may have changed since
	}
	for lifecycle.Tick(ctx, reload.Period) {
		f.poll()
		f.pollCAs()
		f.pollHeldBack()
		f.noteRestart()
		b.awaitsRestart.Store(strings.HasPrefix(f.rejected, errOtherMapping.Error()))
		b.rejectsUsers.Store(f.rejected != "")
	}
}

// RejectsUsers reports whether the users file has changed, and cannot be used.
func (b *Broker) RejectsUsers() bool { return b.rejectsUsers.Load() }

// AwaitsRestart reports whether the users file is rejected only because verify_and_map has changed.
func (b *Broker) AwaitsRestart() bool { return b.awaitsRestart.Load() }

var errOtherMapping = errors.New("tls.verify_and_map has changed; restart the node to apply it and the new users")

// pollCAs disconnects the clients whose certificates are no longer trusted, if the CAs for clients
// have changed.
func (f *reloader) pollCAs() {
	cas := clientCAs(natsOptions(f.started).TLSConfig)
	if cas.Equal(f.cas) {
		return
	}
	if err := f.broker.replaceUsers(f.seen); err != nil { // checks every client again
		f.log.Error("cannot apply the new CAs to connected NATS clients", "file", f.seen.file, "error", err)
	}
	f.cas = cas
}

// pollHeldBack disconnects the NATS clients of users that have been held back since they logged in.
func (f *reloader) pollHeldBack() {
	if f.started.gate == nil || f.started.httpOnly {
		return
	}
	users := f.started.gate.HeldBack()
	if users != nil && !slices.Equal(users, f.heldBack) {
		if err := f.broker.replaceUsers(f.seen); err != nil { // checks every client again
			f.log.Error("cannot disconnect the NATS clients of the users that are held back", "error", err)
		}
	}
	f.heldBack = users
}

// poll applies the file if it has changed. An invalid file is retried on every poll, because files
// that it refers to may still appear. Each error is logged once per version of the file.
func (f *reloader) poll() {
	next, err := f.seen.changed()
	if err == nil && next != nil {
		err = f.use(next)
	}
	if err == nil {
		if f.rejected != "" && next == nil {
			f.log.Info("the "+f.seen.flag()+" file was reverted; its users are in use", "file", f.seen.file)
		}
		f.rejected = ""
		return
	}
	text, _ := os.ReadFile(f.seen.file) // log again after another invalid edit, because the operator expects a response
	if reason := oneLine(err); reason+string(text) != f.rejected {
		f.rejected = reason + string(text)
		f.log.Error("cannot use the new "+f.seen.kind()+" users; keeping the previous ones", "file", f.seen.file, "error", reason)
	}
}

// kind returns the kind of the file's users, for the log.
func (c *Config) kind() string {
	if c.httpOnly {
		return "HTTP"
	}
	return "NATS"
}

// changed returns the content of the file if it may have changed since c was read, otherwise nil.
func (c *Config) changed() (*Config, error) {
	text, err := os.ReadFile(c.file)
	if err == nil && bytes.Equal(text, c.text) && !bytes.Contains(text, []byte("include")) {
		return nil, nil
	}
	if c.httpOnly {
		return parseHTTPUsers(c.file, c.subjects)
	}
	return parseConfig(c.file, c.subjects)
}

func (f *reloader) use(next *Config) error {
	// Removing all users, or mapping certificates to users, needs options that the server reads
	// only at startup.
	if f.seen.HasUsers() && !next.HasUsers() {
		return errors.New("it no longer lists any users; list at least one")
	}
	if natsOptions(next).TLSMap != natsOptions(f.started).TLSMap {
		return errOtherMapping
	}
	if err := f.checkClearText(next); err != nil {
		return err
	}
	sameUsers := reflect.DeepEqual(next.settings["authorization"], f.seen.settings["authorization"])
	if !sameUsers && next.flaws != nil { // unchanged users stay locked out, as at startup
		return errors.New(strings.Join(next.flaws, "\n"))
	}
	if first := f.broker.options.FirstUsers; first != nil && !f.seen.HasUsers() && next.HasUsers() {
		if err := first(); err != nil {
			return err
		}
	}
	for name, password := range next.passwords {
		if known := f.seen.passwords[name]; password.Same(known) {
			next.passwords[name] = known // keeps the results of bcrypt
		}
	}
	if natsOptions(next).TLSConfig == nil { // the listener keeps its TLS until a restart
		natsOptions(next).TLSPinnedCerts = natsOptions(f.seen).TLSPinnedCerts
	}
	samePins := maps.Equal(natsOptions(next).TLSPinnedCerts, natsOptions(f.seen).TLSPinnedCerts)
	if !samePins || !sameUsers {
		if !next.httpOnly {
			if err := f.broker.replaceUsers(next); err != nil {
				return err
			}
			f.broker.storeRights(next)
			f.broker.hasUsers.Store(next.HasUsers())
		}
		f.started.http.Replace(logins(next), f.broker.options.Subjects)
		f.started.users.Store(new(next.Users()))
		f.log.Info("reloaded the "+next.kind()+" users", "file", next.file, "users", len(natsOptions(next).Users)+len(natsOptions(next).Nkeys))
	}
	f.seen = next
	return nil
}

// noteRestart logs the changes that the running server cannot apply, whenever that list changes.
func (f *reloader) noteRestart() {
	settings := strings.Join(append(f.seen.needRestart(f.started), f.started.replacedFiles()...), ", ")
	if settings != f.needsRestart && settings != "" {
		f.log.Warn("the --nats-config file has changes that take effect after a restart", "file", f.seen.file, "settings", settings)
	}
	f.needsRestart = settings
}

// needRestart returns the settings that have changed since the server started and cannot be
// reloaded. That excludes the files that they refer to; see [Config.replacedFiles].
func (c *Config) needRestart(started *Config) (names []string) {
	for _, name := range []string{"cluster", "websocket"} {
		if !reflect.DeepEqual(c.settings[name], started.settings[name]) {
			names = append(names, name)
		}
	}
	if (natsOptions(c).TLSConfig == nil) != (natsOptions(started).TLSConfig == nil) {
		names = append(names, "tls")
	} else if !reflect.DeepEqual(lookup(c.settings["tls"], "ocsp_peer"), lookup(started.settings["tls"], "ocsp_peer")) {
		names = append(names, "tls.ocsp_peer")
	}
	if started.SecuresClients() && c.clearText.nats != started.clearText.nats {
		names = append(names, allowNonTLS)
	}
	return names
}

// replaceUsers loads a file's users into the running server. The server disconnects clients whose
// user was removed or has a new password, and cancels subscriptions that are no longer permitted.
// Other clients are unaffected, except as described at [recheck.needsFilter].
func (b *Broker) replaceUsers(file *Config) error {
	b.reloadMu.Lock()
	defer b.reloadMu.Unlock()
	o := *b.running.(*server.Options) // the other options are unchanged, so nats-server leaves them alone
	setUsers(&o, file, users(b.options.Subjects, b.public), b.public[anonymousUser], b.options.Subjects)
	if o.TLSConfig != nil {
		defer b.cutHandshakes()()
	}
	reconnecting, err := b.auth().reload(&o, file)
	if err != nil {
		return err
	}
	if reconnecting > 0 {
		b.log.Info("disconnected NATS clients, which get their new permissions when they reconnect", "clients", reconnecting)
	}
	b.running = &o
	return nil
}

// handshakeGrace is how long a reload waits for TLS handshakes.
const handshakeGrace = time.Second

// cutHandshakes disconnects clients that are slow to finish their TLS handshake, until stop is
// called. A reload waits for all handshakes and blocks new ones, so one silent connection would
// delay every login by handshakeTimeout. If TLS is optional, only a client that has done nothing yet
// can be in its handshake.
func (b *Broker) cutHandshakes() (stop func()) {
	optional := b.options.Embedded.File != nil && b.options.Embedded.File.clearText.nats
	ctx, stop := context.WithCancel(context.Background()) // Close also waits for the reload
	b.tasks.Go(func() {
		for lifecycle.Tick(ctx, handshakeGrace) {
			disconnect(b, func(c *server.ConnInfo) bool {
				isActive := c.Lang != "" || c.NumSubs > 0 || c.InMsgs > 0
				return c.Type == "nats" && c.Port != 0 && c.TLSVersion == "" && !(optional && isActive)
			})
		}
	})
	return stop
}
