package broker

import (
	"errors"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// TestSeparatePublisherCredentials: each connection uses its own credentials, and never sends the
// other's.
func TestSeparatePublisherCredentials(t *testing.T) {
	key, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	seed, err := key.Seed()
	if err != nil {
		t.Fatal(err)
	}
	file := configFile(t, string(seed))
	for _, c := range []struct {
		name               string
		external           External
		service, publisher string
	}{
		{"one user", External{URL: "nats://a:x@one,nats://a:x@two"}, "nats://a:x@one,nats://a:x@two", "nats://a:x@one,nats://a:x@two"},
		{"a URL of its own", External{URL: "nats://a:x@one", PublisherURL: "nats://b:y@one"}, "nats://a:x@one", "nats://b:y@one"},
		{"a file of its own", External{URL: "tls://a:x@one,tls://a:x@two", PublisherLogin: Login{NKey: file}}, "tls://a:x@one,tls://a:x@two", "tls://one,tls://two"},
		{"a file, and servers without schemes", External{URL: "nats://one,a:x@two", PublisherLogin: Login{NKey: file}}, "nats://one,a:x@two", "nats://one,nats://two"},
		{"a URL beside a file", External{URL: "nats://one", Login: Login{NKey: file}, PublisherURL: "nats://b:y@one"}, "nats://one", "nats://b:y@one"},
	} {
		for user, want := range map[string]string{serviceUser: c.service, publisherUser: c.publisher} {
			urls, options, err := c.external.connection(user)
			var o natsgo.Options
			for _, option := range options {
				err = errors.Join(err, option(&o))
			}
			if err != nil || urls != want || strings.Contains(urls, "@") && o.Nkey != "" {
				t.Errorf("%s: %s connects to %q (credentials file: %t), %v; want %q", c.name, user, urls, o.Nkey != "", err, want)
			}
		}
	}
}
