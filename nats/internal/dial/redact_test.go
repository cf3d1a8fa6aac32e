package dial

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

// TestRedact checks that credentials are never shown.
func TestRedact(t *testing.T) {
	for urls, want := range map[string]string{
		"nats://127.0.0.1:4222":                     "nats://127.0.0.1:4222",
		"nats://user:secret@a:4222":                 "nats://a:4222",
		"nats://secret@a:4222":                      "nats://a:4222", // a token
		"nats://u:secret@a:4222,nats://v:secret@b":  "nats://a:4222,nats://b",
		"nats://u:secret@a:4222, tls://v:secret@b ": "nats://a:4222,tls://b",
		"user:sec://ret@a:4222":                     "nats://a:4222",
		"wss://a/nats?token=secret":                 "wss://a/nats",
		"user:secret@a:4222":                        "nats://a:4222",
		"a:4222,secret@b:4222":                      "nats://a:4222,nats://b:4222",
		"nats://u:sec%ret@a:4222":                   "nats://a:4222", // not a valid URL
		"nats://u:sec,ret@a:4222":                   "nats://a:4222", // a comma ends the URL
		"tls://b:4222,tls://u:se,cr:1,et@a:4222":    "tls://b:4222,tls://a:4222",
		"nats://u:123,ret@a:4222":                   "nats://a:4222", // its start looks like a port
		"nats://a:4222,u:secret@b:4222":             "nats://a:4222,nats://b:4222",
		"nats://a:4222,nats://secret@b:4222":        "nats://a:4222,nats://b:4222",
		"u:sec,ret@a:4222,b":                        "nats://a:4222,nats://b",
		"nats://sec,ret@a:4222,tls://b,c":           "nats://a:4222,tls://b,nats://c",
		"nats://u:secret@a:4222,u:secret@b":         "nats://a:4222,nats://b",
	} {
		if got := Redact(urls); got != want {
			t.Errorf("Redact(%q) = %q, want %q", urls, got, want)
		}
	}
}

// TestRedactError checks that the error for an invalid URL says what is wrong, without any part
// of the credentials.
func TestRedactError(t *testing.T) {
	t.Parallel()
	for url, says := range map[string]string{
		"nats://user:secret@127.0.0.1:4222:bad": `invalid port ":bad"`,
		"nats://user:secret@a b":                `invalid character " "`,
		"nats://user:secret@a%zz":               `invalid URL escape "%zz"`,
		"nats://user:sec/ret@127.0.0.1:4222":    "write %40 for @",
		"nats://user:se%cret@127.0.0.1:4222":    "write %40 for @",
		"nats://user:se cret@127.0.0.1:4222":    "write %40 for @",
		"nats://user:sec,ret@127.0.0.1:4222":    "write %40 for @",
	} {
		_, err := nats.Connect(url)
		if err == nil {
			t.Errorf("%s was accepted as a URL", url)
			continue
		}
		if said := RedactError("nats://b, "+url+" ", err).Error(); !strings.Contains(said, says) || strings.Contains(said, "user:") || strings.Contains(said, "sec") || strings.Contains(said, "%cr") {
			t.Errorf("RedactError(%s) = %q, want it to mention %s but no secret", url, said, says)
		}
	}
	bare := "127.0.0.1:bad" // nats.go adds a scheme
	_, err := nats.Connect(bare, nats.Secure(&tls.Config{}))
	if said := RedactError(bare, err); said == nil || !strings.Contains(said.Error(), "port") {
		t.Errorf("RedactError(%s) = %v, want it to mention the port", bare, said)
	}
	if err := RedactError("nats://b", nats.ErrNoServers); !errors.Is(err, nats.ErrNoServers) {
		t.Errorf("an error without a URL was changed to %v", err)
	}
}

// A slash or a comma in a token makes nats.go look up the start of the token as a host name.
func TestRedactErrorHidesCredentialsThatPassForAHost(t *testing.T) {
	lookup := &net.OpError{Op: "dial", Err: &net.DNSError{Name: "secret", Err: "no such host"}}
	for urls, want := range map[string]string{
		"nats://secret/x@a:4222":     "write %40 for @",
		"nats://secret,x@a:4222":     "write %40 for @",
		"nats://u:p@secret/x@a:4222": "write %40 for @",
		"nats://u:p@secret:4222":     "lookup secret",
	} {
		if said := RedactError(urls, lookup).Error(); !strings.Contains(said, want) {
			t.Errorf("RedactError(%s) = %q; want %q", urls, said, want)
		}
	}
}
