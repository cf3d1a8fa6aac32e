//go:build clients

package clients_test

import (
	"encoding/base64"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

// sealedRules are the rules of docs/reference/clients.md for a mirror with apply.
var sealedRules = map[string]func(*testing.T, service){
	"apply never gets ciphertext":        noCiphertext,
	"a start with ciphertext is no good": startWithCiphertext,
	"ciphertext can be asked for":        keptCiphertext,
	"only the application sees a secret": openedValues,
	"a rejection names only the key":     concealedRejection,
}

func TestSealedValues(t *testing.T) {
	t.Parallel()
	for rule, scenario := range sealedRules {
		t.Run(rule, func(t *testing.T) {
			eachOf(t, func(t *testing.T, l language) { scenario(t, newService(t, l)) }, golang, python, asyncio, javascript)
		})
	}
}

// newIdentity returns the file of a new identity, and a function that seals a value for it.
func newIdentity(t *testing.T) (path string, seal func(keys, value string) string) {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "identity")
	writeFile(t, path, identity.String())
	return path, func(keys, value string) string {
		r, err := age.EncryptReader(strings.NewReader(keys+"\n"+value), identity.Recipient())
		if err != nil {
			t.Fatal(err)
		}
		file, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		return "watchcast-sealed:" + base64.StdEncoding.EncodeToString(file)
	}
}

// noCiphertext: that includes a sealed value inside another, but not a mention of the prefix.
func noCiphertext(t *testing.T, s service) {
	_, seal := newIdentity(t)
	good := values{"app.a": "old", "app.b": "starts with watchcast-sealed: if it is sealed"}
	at := s.newSite(good)
	a := s.open(at.url, conditions{})
	s.awaitSaved(good)
	for _, value := range []string{seal("app.a", "new"), "postgres://shop:" + seal("app.a", "new") + "@db"} {
		at.put("app.a", value)
		at.awaitVerdict("app.a")
		a.awaitStale("sealed")
		a.awaitValues(good)
		s.wantFile(good)
		at.put("app.a", "old")
		a.awaitCurrent(good)
		at.awaitVerdict("current")
	}
	a.neverRanWith("watchcast-sealed:YWdl")
}

// startWithCiphertext: Go does not start, and the other mirrors are empty.
func startWithCiphertext(t *testing.T, s service) {
	_, seal := newIdentity(t)
	at := s.newSite(values{"app.a": seal("app.a", "secret")})
	a := s.launch(at.url, conditions{noCache: true})
	if opened := a.opened(); opened != s.language.usesHTTP() {
		t.Fatalf("started = %v, want %v", opened, !opened)
	} else if opened {
		if got := result[mirrored](a.driver, "peek"); len(got.Values) > 0 || !strings.Contains(got.Stale, "app.a") {
			t.Errorf("the mirror is %+v, want it empty and stale", got)
		}
		at.put("app.a", "clear")
		a.awaitCurrent(values{"app.a": "clear"})
	}
}

func keptCiphertext(t *testing.T, s service) {
	_, seal := newIdentity(t)
	stored := values{"app.a": seal("app.a", "secret")}
	at := s.newSite(stored)
	s.open(at.url, conditions{identity: "keep"}).awaitCurrent(stored)
}

// openedValues: the cache file holds ciphertext, which is opened again in an outage.
func openedValues(t *testing.T, s service) {
	identity, seal := newIdentity(t)
	stored, opened := values{"app.a": seal("app.a", "secret"), "app.b": "1"}, values{"app.a": "secret", "app.b": "2"}
	at := s.newSite(stored)
	a := s.open(at.url, conditions{identity: identity})
	at.put("app.b", "2")
	a.awaitCurrent(opened)
	s.awaitSaved(with(stored, "app.b", "2"))
	if s.language.usesHTTP() {
		a.loggedOnce("opening app.a")
	}

	_, sealForOthers := newIdentity(t)
	at.put("app.a", sealForOthers("app.a", "other"))
	at.awaitVerdict("sealed value of app.a")
	a.awaitValues(opened)
	a.stop()

	at.Refuse()
	s.open(at.url, conditions{identity: identity}).usesFile(opened)
}

// concealedRejection: the error "app.a is bad" quotes the clear text.
func concealedRejection(t *testing.T, s service) {
	identity, seal := newIdentity(t)
	at := s.newSite(values{"app.a": seal("app.a", "good"), "app.b": "1"})
	a := s.open(at.url, conditions{identity: identity})
	at.put("app.a", seal("app.a", "bad"))
	at.awaitVerdict("rejected")
	a.awaitLog("app.a is [sealed]")
	verdict := cluster{{nats: at.nats}}.verdicts(t)["service"]
	if !strings.Contains(verdict, "app.a") || strings.Contains(verdict, "app.b") {
		t.Errorf("the verdict is %q, want it to name only app.a", verdict)
	}
	if all := verdict + a.stderr.String() + result[mirrored](a.driver, "peek").Stale; strings.Contains(all, "is bad") {
		t.Errorf("the secret has leaked: %s", all)
	}
}
