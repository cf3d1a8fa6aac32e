package sealed_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"filippo.io/age"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/koanfprovider"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/sealed"
	"github.com/watchcast/watchcast/node/nodetest"
)

const password = "correct-horse"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// newIdentity returns a new private key, an identity with it, and the path of that identity's file.
func newIdentity(t *testing.T) (*age.X25519Identity, *sealed.Identity, string) {
	key, path := must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "identity")
	write(t, path, key.String())
	return key, must(sealed.ReadIdentity(path)), path
}

// seal returns a sealed value, whose content starts with the line of keys.
func seal(to *age.X25519Identity, content string) []byte {
	file := must(io.ReadAll(must(age.EncryptReader(strings.NewReader(content), to.Recipient()))))
	return base64.StdEncoding.AppendEncode([]byte("watchcast-sealed:"), file)
}

func newBus(t *testing.T) *fanout.Bus {
	bus := must(fanout.NewBus(fanout.BusOptions{}))
	t.Cleanup(bus.Close)
	return bus
}

func options(id interface {
	Open(string, []byte) ([]byte, error)
}) nats.MirrorOptions {
	return nats.MirrorOptions{Identity: id, Logger: slog.New(slog.DiscardHandler)}
}

// TestRecordedValueOpens: a sealed value that an earlier release has stored must still open.
func TestRecordedValueOpens(t *testing.T) {
	const dir = "../../e2e/testdata/released/sealed/"
	got, err := must(sealed.ReadIdentity(dir+"identity.txt")).Open("shop.db main.password", must(os.ReadFile(dir+"value.txt")))
	if want := "correct horse\nbattery staple\n"; err != nil || string(got) != want {
		t.Errorf("Open = %q, %v; want %q", got, err, want)
	}
}

func TestOpen(t *testing.T) {
	key, id, _ := newIdentity(t)
	other, _, _ := newIdentity(t)
	good := string(seal(key, "canary.pw app.pw\n"+password))
	for _, value := range []string{good, good + "\r\n", good[:76] + "\n" + good[76:], password} {
		if got, err := id.Open("app.pw", []byte(value)); err != nil || string(got) != password {
			t.Errorf("Open(%q) = %q, %v", value, got, err)
		}
	}
	for name, c := range map[string]struct{ value, want string }{
		"another identity":  {string(seal(other, "app.pw\n"+password)), "no key in"},
		"another key":       {string(seal(key, "app.pw2 x.app.pw\n"+password)), "for another key"},
		"no line of keys":   {string(seal(key, password)), "for another key"},
		"only the key":      {string(seal(key, "app.pw")), "for another key"},
		"sealed twice":      {string(seal(key, "app.pw\n"+good)), "sealed twice"},
		"a failed pipeline": {"watchcast-sealed:", "corrupt"},
		"truncated":         {good[:len(good)-8], "corrupt"},
		"in a URL":          {"postgres://app:" + good + "@db", "only a part"},
		"in a list":         {`["` + good + `"]`, "only a part"},
	} {
		got, err := id.Open("app.pw", []byte(c.value))
		if text := fmt.Sprint(err); got != nil || !strings.Contains(text, c.want) || !strings.Contains(text, "app.pw") || strings.Contains(text, password) {
			t.Errorf("%s: Open = %q, %v; want an error with the key and %q", name, got, err, c.want)
		}
	}
	if _, err := (*sealed.Identity)(nil).Open("app.pw", []byte(good)); err == nil {
		t.Error("a nil identity has opened a value")
	}
}

func TestReadIdentity(t *testing.T) {
	key, _, path := newIdentity(t)
	write(t, path, "\ufeff# from Windows\r\n\r\n  "+key.String()+" \r\n")
	if _, err := must(sealed.ReadIdentity(path)).Open("k", seal(key, "k\nv")); err != nil {
		t.Error(err)
	}
	secret := strings.TrimPrefix(key.String(), "AGE-SECRET-KEY-1")[:20]
	for _, text := range []string{"", "# none\n", key.Recipient().String(), key.String() + key.String(), "key=" + key.String()} {
		write(t, path, text)
		if _, err := sealed.ReadIdentity(path); err == nil || !strings.Contains(err.Error(), path) || strings.Contains(err.Error(), secret) {
			t.Errorf("for %q, the error is %v; want one with the path, and without the key", text, err)
		}
	}
	if _, err := sealed.ReadIdentity("# comment\n" + key.String()); err == nil || strings.Contains(err.Error(), secret) {
		t.Errorf("for a key in place of the path, the error is %v", err)
	}
}

// TestIdentityAppendedWithoutANewline: a running consumer and its next start either use the new
// key, or name the broken line.
func TestIdentityAppendedWithoutANewline(t *testing.T) {
	added := must(age.GenerateX25519Identity())
	generated := "# created: 2027-01-01T00:00:00Z\n# public key: " + added.Recipient().String() + "\n" + added.String() + "\n"
	for name, c := range map[string]struct{ text, want string }{
		"a file from age-keygen":   {generated, ""},
		"with a byte order mark":   {"\ufeff" + generated, ""},
		"a bare key":               {added.String(), "line 1 of "},
		"half a key on a new line": {"\n" + added.String()[:50], "line 2 of "},
	} {
		old, running, path := newIdentity(t)
		write(t, path, old.String()+c.text)
		_, openErr := running.Open("k", seal(added, "k\nv"))
		_, startErr := sealed.ReadIdentity(path)
		for when, err := range map[string]error{"running": openErr, "starting": startErr} {
			if (err == nil) != (c.want == "") || err != nil && (!strings.Contains(err.Error(), c.want+path) || strings.Contains(err.Error(), "KEY-1")) {
				t.Errorf("%s, while %s: the error is %v; want %q, and no key", name, when, err, c.want)
			}
		}
		if _, err := running.Open("k", seal(old, "k\nv")); err != nil {
			t.Errorf("%s: the old key no longer works: %v", name, err)
		}
	}
}

// TestSettingsNeedOnlyTheValuesOfTheirFields: with or without an identity, a value for another
// program blocks nothing, and a field never gets ciphertext.
func TestSettingsNeedOnlyTheValuesOfTheirFields(t *testing.T) {
	key, id, path := newIdentity(t)
	other, _, _ := newIdentity(t)
	bus, ctx := newBus(t), t.Context()
	must(bus.Put("app.password", seal(key, "app.password\n"+password)))
	must(bus.Put("app.foreign", seal(other, "app.foreign\nx")))
	type config struct{ Password, Token string }

	must(nats.OpenSettings(ctx, bus, "app", struct{ Host string }{}, nil, options(nil))).Close()
	if _, err := nats.OpenSettings(ctx, bus, "app", config{}, nil, options(nil)); !strings.Contains(fmt.Sprint(err), `"app.password" is sealed`) {
		t.Errorf("without an identity, the error is %v", err)
	}
	if _, err := koanfprovider.Open(ctx, bus, "app", nil, options(id)); !strings.Contains(fmt.Sprint(err), "sealed value of app.foreign") {
		t.Errorf("koanf, which takes all keys, got the error %v", err)
	}
	if _, err := nats.OpenMirror(ctx, bus, "app.>", func(*fanout.State) error { return nil }, options(id)); err == nil {
		t.Error("apply got a state with ciphertext")
	}

	s := must(nats.OpenSettings(ctx, bus, "app", config{}, nil, options(id)))
	defer s.Close()
	err := s.WaitApplied(ctx, must(bus.Put("app.token", seal(other, "app.token\nt"))))
	if !strings.Contains(fmt.Sprint(err), "sealed value of app.token") || s.Get() != (config{password, ""}) {
		t.Errorf("after a value for another identity, the settings are %v, and the error is %v", s.Get(), err)
	}
	write(t, path, key.String()+"\n"+other.String())
	if err := s.WaitApplied(ctx, must(bus.Put("app.any", nil))); err != nil || s.Get() != (config{password, "t"}) {
		t.Errorf("after the file has gained a key, the settings are %v, and the error is %v", s.Get(), err)
	}
}

// TestApplyNeverGetsCiphertextUnasked also checks that the cache file keeps the last good password.
func TestApplyNeverGetsCiphertextUnasked(t *testing.T) {
	key, _, _ := newIdentity(t)
	bus, ctx := newBus(t), t.Context()
	must(bus.Put("app.password", []byte("old-horse")))
	var got string
	apply := func(s *fanout.State) error {
		got = string(s.Entry("app.password").Value)
		return nil
	}
	o := options(nil)
	o.Cache = filepath.Join(t.TempDir(), "cache")
	m := must(nats.OpenMirror(ctx, bus, "app.>", apply, o))
	value := seal(key, "app.password\n"+password)
	err := m.WaitApplied(ctx, must(bus.Put("app.password", value)))
	m.Close()
	if file := must(os.ReadFile(o.Cache)); !strings.Contains(fmt.Sprint(err), `"app.password" is sealed`) || got != "old-horse" || !bytes.Contains(file, []byte(got)) {
		t.Errorf("apply got %q, the error is %v, and the cache file is %s", got, err, file)
	}
	must(nats.OpenMirror(ctx, bus, "app.>", nil, options(nil))).Close()
	must(nats.OpenMirror(ctx, bus, "app.>", apply, options(nats.KeepSealed))).Close()
	if got != string(value) {
		t.Errorf("with KeepSealed, apply got %q", got)
	}
}

// TestReadsAreOpenedWithoutApply: an identity is enough, also with layers and at a start from the file.
func TestReadsAreOpenedWithoutApply(t *testing.T) {
	key, id, _ := newIdentity(t)
	other, _, _ := newIdentity(t)
	bus, ctx := newBus(t), wait.Bounded(t)
	must(bus.Put("shared.password", seal(key, "shared.password\nold-horse")))
	o := options(id)
	o.Cache = filepath.Join(t.TempDir(), "cache")
	m := must(nats.OpenMirror(ctx, bus, []string{"shared.>", "app.>"}, nil, o))
	next, stop := iter.Pull(m.Changes(ctx))
	defer stop()
	next()
	if err := m.Wait(ctx, must(bus.Put("app.password", seal(key, "app.password\n"+password)))); err != nil {
		t.Fatal(err)
	}
	if changes, _ := next(); len(changes) != 1 || string(changes[0].Value) != password || string(changes[0].PrevValue) != "old-horse" {
		t.Errorf("Changes yielded %v, want both passwords in clear text", changes)
	}
	if m.Wait(ctx, must(bus.Put("app.password", seal(other, "app.password\nx")))) == nil {
		t.Error("Wait succeeded for a value that cannot be opened")
	}
	m.Close()
	if file := must(os.ReadFile(o.Cache)); bytes.Contains(file, []byte("-horse")) || !bytes.Contains(file, []byte("watchcast-sealed:")) {
		t.Errorf("the cache file is %s, want only ciphertext", file)
	}
	restarted := must(nats.OpenMirror(ctx, bus, []string{"shared.>", "app.>"}, nil, o))
	defer restarted.Close()
	for _, m := range []*nats.ReportingMirror{m, restarted} {
		var config struct{ Password string }
		if err := m.State().Decode("", &config); err != nil || config.Password != password {
			t.Errorf("the password is %q, and the error is %v", config.Password, err)
		}
	}
}

func TestConcealedReportNamesTheKey(t *testing.T) {
	key, id, _ := newIdentity(t)
	client, ctx := must(nodetest.Start(t).Client()), t.Context()
	defer client.Close()
	must(client.Put(ctx, "app.password", seal(key, "app.password\n"+password)))
	type config struct {
		Password string
		Port     int
	}
	o := options(id)
	o.Report.Prefix = "status"
	s := must(nats.OpenSettings(ctx, client, "app", config{}, nil, o))
	defer s.Close()
	reports := must(client.Mirror(ctx, "status.>"))
	defer reports.Close()
	must(client.Put(ctx, "app.port", []byte("eighty")))
	for changes := range reports.Changes(ctx) {
		for _, e := range changes {
			if report := string(e.Value); strings.Contains(report, "failing") {
				if !strings.Contains(report, "changed keys: app.port (") || strings.Contains(report, "integer") {
					t.Errorf("the report is %s", report)
				}
				return
			}
		}
	}
	t.Error("the rejection was not reported")
}

func TestErrorsAndCacheFileOmitOpenedValues(t *testing.T) {
	key, id, _ := newIdentity(t)
	bus, ctx := newBus(t), t.Context()
	value := seal(key, "app.password\n"+password)
	must(bus.Put("app.password", value))
	type config struct{ Password string }
	var log bytes.Buffer
	o := nats.MirrorOptions{Identity: id, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	tooShort := errors.New("too short")
	for _, validate := range []func(config) error{
		func(c config) error { return fmt.Errorf("%q is %w", c.Password, tooShort) },
		func(c config) error { panic(c.Password) },
	} {
		_, err := nats.OpenSettings(ctx, bus, "app", config{}, validate, o)
		if text := fmt.Sprint(err, &log); strings.Contains(text, password) || !strings.Contains(text, "[sealed]") {
			t.Errorf("the error and the log are %s", text)
		}
		if !errors.Is(err, tooShort) && !errors.As(err, new(*fanout.PanicError)) {
			t.Errorf("%v does not wrap the rejection", err)
		}
	}
	o.Cache = filepath.Join(t.TempDir(), "cache")
	must(nats.OpenSettings(ctx, bus, "app", config{}, nil, o)).Close()
	if file := must(os.ReadFile(o.Cache)); !bytes.Contains(file, value) || bytes.Contains(file, []byte(password)) {
		t.Errorf("the cache file is %s", file)
	}
}

type countingIdentity struct {
	*sealed.Identity
	calls atomic.Int64
}

func (c *countingIdentity) Open(key string, value []byte) ([]byte, error) {
	c.calls.Add(1)
	return c.Identity.Open(key, value)
}

// TestAChangeDecryptsOnlyItsOwnKey includes a value for another identity, which is not tried again.
func TestAChangeDecryptsOnlyItsOwnKey(t *testing.T) {
	const keys = 1000
	key, id, _ := newIdentity(t)
	other, _, _ := newIdentity(t)
	bus, ctx, counter := newBus(t), t.Context(), &countingIdentity{Identity: id}
	for i := range keys {
		name := fmt.Sprint("app.passwords.", i)
		must(bus.Put(name, seal(key, name+"\n"+password)))
	}
	must(bus.Put("app.foreign", seal(other, "app.foreign\nx")))
	s := must(nats.OpenSettings(ctx, bus, "app", struct{ Passwords map[string]string }{}, nil, options(counter)))
	defer s.Close()
	counter.calls.Store(0)
	for _, c := range []struct {
		key   string
		value []byte
		calls int64
	}{
		{"app.a", []byte("1"), 0}, {"app.a", []byte("2"), 0}, {"app.z", []byte("1"), 0},
		{"app.passwords.7", seal(key, "app.passwords.7\nnew"), 1},
	} {
		if err := s.WaitApplied(ctx, must(bus.Put(c.key, c.value))); err != nil {
			t.Fatal(err)
		}
		if calls := counter.calls.Swap(0); calls != c.calls {
			t.Errorf("a put of %s decrypted %d values, want %d", c.key, calls, c.calls)
		}
	}
	if got := s.Get().Passwords; len(got) != keys || got["0"] != password || got["7"] != "new" {
		t.Errorf("there are %d passwords, including %q and %q", len(got), got["0"], got["7"])
	}
}

// TestIdentityOutlastsChdir: a relative path keeps its meaning, so a key that is added later is
// still found.
func TestIdentityOutlastsChdir(t *testing.T) {
	_, _, path := newIdentity(t)
	t.Chdir(filepath.Dir(path))
	id, next := must(sealed.ReadIdentity(filepath.Base(path))), must(age.GenerateX25519Identity())
	t.Chdir(t.TempDir())
	write(t, path, next.String())
	if got, err := id.Open("k", seal(next, "k\n"+password)); string(got) != password {
		t.Errorf("Open = %q, %v; want %q", got, err, password)
	}
}
