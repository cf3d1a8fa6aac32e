package broker

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"reflect"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// follower has the broker use the users of the file of [Config] as it changes.
type follower struct {
	broker  *Broker
	log     *slog.Logger
	started *Config // the file as it was when the broker started
	seen    *Config // the newest one that could be used
	refused string  // why the present file cannot be used; "" if it can
	late    string  // settings that are used after a restart
}

// followFile looks at the file once in each [reload.Period].
func (b *Broker) followFile(ctx context.Context, file *Config) {
	f := follower{broker: b, log: logging.Unlimited(b.log), started: file, seen: file}
	for lifecycle.Tick(ctx, reload.Period) {
		f.look()
	}
}

// look uses the file if it has changed. While it cannot be used, look tries again each time, because files
// that it names may still be missing, and logs each reason once for each content of the file.
func (f *follower) look() {
	next, err := f.seen.changed()
	if err == nil && next != nil {
		err = f.use(next)
	}
	if err == nil {
		if f.refused != "" && next == nil {
			f.log.Info("the --nats-config file was reverted; its users are in use", "file", f.seen.file)
		}
		f.refused = ""
		return
	}
	text, _ := os.ReadFile(f.seen.file) // after another wrong edit the operator looks for a new line
	if reason := oneLine(err); reason+string(text) != f.refused {
		f.refused = reason + string(text)
		f.log.Error("cannot use the new NATS users; keeping the previous ones", "file", f.seen.file, "error", reason)
	}
}

// changed returns the content of the file if it may have changed since c was read, otherwise nil.
func (c *Config) changed() (*Config, error) {
	text, err := os.ReadFile(c.file)
	if err == nil && bytes.Equal(text, c.text) && !bytes.Contains(text, []byte("include")) {
		return nil, nil
	}
	return parseConfig(c.file, c.subjects)
}

func (f *follower) use(next *Config) error {
	// Without users, or with a certificate for a password, the broker would need settings that it only takes
	// when it starts.
	if f.seen.HasUsers() && !next.HasUsers() {
		return errors.New("it no longer lists any users; list them, or restart the node to allow clients without credentials")
	}
	if natsOptions(next).TLSMap != natsOptions(f.started).TLSMap {
		return errors.New("tls.verify_and_map has changed; restart the node to apply it and the new users")
	}
	if !reflect.DeepEqual(next.settings["authorization"], f.seen.settings["authorization"]) {
		if err := f.broker.replaceUsers(next); err != nil {
			return err
		}
		f.started.http.Replace(logins(next), f.broker.options.Subjects)
		next.logWarnings(f.broker.options.Subjects, f.broker.log)
		f.log.Info("reloaded the NATS users", "file", next.file, "users", len(natsOptions(next).Users)+len(natsOptions(next).Nkeys))
	}
	f.seen = next
	if late := strings.Join(next.needRestart(f.started), ", "); late != f.late {
		f.late = late
		if late != "" {
			f.log.Warn("the --nats-config file has changes that take effect after a restart", "file", next.file, "settings", late)
		}
	}
	return nil
}

// needRestart returns the settings that differ from those with which the broker was started, and that it
// cannot change while it runs. The files that tls names are not among them.
func (c *Config) needRestart(started *Config) (names []string) {
	for _, name := range []string{"cluster", "websocket"} {
		if !reflect.DeepEqual(c.settings[name], started.settings[name]) {
			names = append(names, name)
		}
	}
	if (natsOptions(c).TLSConfig == nil) != (natsOptions(started).TLSConfig == nil) {
		names = append(names, "tls")
	}
	return names
}

// replaceUsers gives the running broker the users of a file. It disconnects clients whose user is gone or
// has another password, and ends subscriptions that are not permitted any more. All others stay.
func (b *Broker) replaceUsers(file *Config) error {
	o := *b.running.(*server.Options) // with the same values nats-server changes nothing else
	setUsers(&o, file, users(b.options.Subjects, b.public), b.public[anonymousUser], b.options.Subjects)
	spell(b, o.Users)
	if err := natsServer(b).ReloadOptions(&o); err != nil {
		return err
	}
	b.running = &o
	return nil
}
