package transport

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"strings"

	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Secrets authenticates peers where TLS does not: on the loopback interface, and with Insecure. The
// node that dials sends a proof of its secrets, and the other one refuses it unless they share one.
//
// The listener sends no proof, so connecting to it yields nothing to replay. A proof is not bound
// to its connection, however: whoever can read the traffic, or listen at a member's address, can
// reuse it. Only TLS prevents that.
//
// A nil *Secrets has no secrets.
type Secrets struct {
	current *reload.Value[[]string]
	log     *slog.Logger
}

const proofHeader = "Watchcast-Secret-Proof"

var (
	errOtherSecret = errors.New("it has a different cluster secret; start every node with the same one")
	errNoSecret    = errors.New("only nodes with the cluster secret may use this port; start every node with the same one")
)

// NewSecrets returns Secrets that call read for each connection. If that fails, the previous
// secrets stay in use.
func NewSecrets(read func() ([]string, error), log *slog.Logger) (*Secrets, error) {
	first, err := read()
	return &Secrets{reload.New("cluster secrets", first, read, log), log}, err
}

func (s *Secrets) all() []string {
	if s == nil {
		return nil
	}
	return s.current.Read()
}

// Any reports whether there is a secret that peers must share.
func (s *Secrets) Any() bool { return len(s.all()) > 0 }

// proof returns a random salt and its MAC under each secret, separated by spaces, or "" without
// secrets.
func (s *Secrets) proof() string {
	secrets := s.all()
	if len(secrets) == 0 {
		return ""
	}
	fields := []string{rand.Text()}
	for _, secret := range secrets {
		fields = append(fields, mac(secret, fields[0]))
	}
	return strings.Join(fields, " ")
}

func mac(secret, salt string) string {
	h := hmac.New(sha256.New, []byte(secret))
	h.Write([]byte("watchcast peer " + salt))
	return hex.EncodeToString(h.Sum(nil))
}

// check returns an error, and logs it, if this node has secrets and the proof matches none of them.
func (s *Secrets) check(proof, remote string) error {
	secrets := s.all()
	if len(secrets) == 0 {
		return nil
	}
	salt, macs, _ := strings.Cut(proof, " ")
	for _, secret := range secrets {
		want := []byte(mac(secret, salt))
		for got := range strings.FieldsSeq(macs) {
			if hmac.Equal([]byte(got), want) {
				return nil
			}
		}
	}
	err := secretError(proof)
	s.log.Warn("refused a connection to the Raft address: "+err.Error(), "remote", remote)
	return err
}

// secretError returns why a peer that sent this proof was refused.
func secretError(proof string) error {
	if proof == "" {
		return errNoSecret
	}
	return errOtherSecret
}

// Guard rejects the HTTP requests that do not prove a secret. They get an error that wraps
// [errs.ErrBadMember].
func (s *Secrets) Guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := s.check(r.Header.Get(proofHeader), r.RemoteAddr); err != nil {
			reject(w, err)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// reject responds to a request that is not from a node of this cluster. It closes the connection,
// so that the sender does not keep one of [Port.Strangers].
func reject(w http.ResponseWriter, why error) {
	body, status := errs.ToHTTP(errs.ErrBadMember)
	body.Text = why.Error()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Connection", "close")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // an error means that the peer is gone
}

// required reports whether a request that passed [Secrets.Guard] has proved a secret. Unlike
// [Secrets.Any], it reads no file.
func (s *Secrets) required() bool { return s != nil && len(s.current.Get()) > 0 }

// proofTransport adds the proof of a client's secrets, and the ID of its cluster, to each request.
type proofTransport struct {
	*http.Transport
	client *Client
}

// RoundTrip implements [http.RoundTripper].
func (p proofTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if proof := p.client.secrets.proof(); proof != "" {
		r.Header.Set(proofHeader, proof)
	}
	if self := p.client.Self; self != nil {
		r.Header.Set(clusterHeader, self.Get().Cluster)
	}
	return p.Transport.RoundTrip(r)
}
