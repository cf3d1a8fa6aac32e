package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/network/certs"
)

// The users of a secure cluster. Fleets have their own, so that the nodes have not seen their
// password before.
const (
	operator    = "operator" // prepares the cluster, and puts while a fleet starts
	fleetUser   = "fleet"
	secondUser  = "second"
	rotatedUser = "rotated" // some clients still use its old password
	password    = "measured"

	bcryptCost = 11         // the default of "nats server passwd"
	caVariable = "BENCH_CA" // passes the CA's certificate to the writer's process
)

// authority is the CA of all secure clusters of this run.
var authority = sync.OnceValues(func() (*certs.Authority, error) {
	key, err := certs.NewKey()
	if err != nil {
		return nil, err
	}
	return certs.New("bench", key, time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour))
})

// trustedCA returns the certificate that clients trust, as PEM. If there is none, starting a secure
// cluster reports why.
func trustedCA() string {
	if inherited := os.Getenv(caVariable); inherited != "" {
		return inherited
	}
	ca, err := authority()
	if err != nil {
		return ""
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Cert.Raw}))
}

// clientTLS has no session cache, so every connection takes a full handshake, as in a new process.
var clientTLS = sync.OnceValue(func() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(trustedCA()))
	return &tls.Config{RootCAs: roots}
})

// trusting returns the option with which a NATS client verifies the servers at url, if they use
// TLS.
func trusting(url string) natsgo.Option {
	if !strings.HasPrefix(url, "tls://") {
		return func(*natsgo.Options) error { return nil }
	}
	return natsgo.Secure(clientTLS())
}

// secureNodes is [watchcastNodes] with TLS for clients, hashed passwords, and users with key
// rights. Its URLs contain the operator's credentials.
func secureNodes(dir string, n int) ([]*member, error) {
	ca, err := authority()
	if err != nil {
		return nil, err
	}
	files, config := filepath.Join(dir, "tls"), filepath.Join(dir, "clients.conf")
	cert, key, _ := certs.Files(files)
	const keyRights = ", keys: {write: [app]}"
	var users string
	for user, rights := range map[string]string{operator: "", fleetUser: keyRights, secondUser: keyRights, rotatedUser: keyRights} {
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcryptCost)
		if err != nil {
			return nil, err
		}
		users += fmt.Sprintf("{user: %s, password: %q%s}\n", user, hash, rights)
	}
	text := fmt.Appendf(nil, "authorization { users = [\n%s] }\ntls { cert_file: %q, key_file: %q }\n", users, cert, key)
	if err := errors.Join(ca.WriteNode(files, "all", "127.0.0.1"), os.WriteFile(config, text, 0o600)); err != nil {
		return nil, err
	}
	members, err := watchcastNodes(dir, n)
	for _, m := range members {
		const login = "://" + operator + ":" + password + "@"
		m.url = strings.Replace(m.url, "nats://", "tls"+login, 1)
		m.health = strings.Replace(m.health, "http://", "https"+login, 1)
		m.addArgs("--nats-config", config, "--http-tls-cert", cert, "--http-tls-key", key)
	}
	return members, err
}

// loggedInAs returns members whose URLs contain other credentials. URLs without credentials stay
// the same.
func loggedInAs(members []*member, user, secret string) (all []*member) {
	for _, m := range members {
		all = append(all, &member{url: strings.ReplaceAll(m.url, operator+":"+password+"@", user+":"+secret+"@")})
	}
	return all
}
