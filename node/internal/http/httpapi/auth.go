package httpapi

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/watchcast/watchcast/internal/admin/localtoken"
	"github.com/watchcast/watchcast/internal/base/redact"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	minToken     = 16      // bytes
	maxTokenFile = 4 << 10 // bytes
	maxTokens    = 16
)

// tokens are the hashes of the accepted tokens. Hashes have equal lengths, which a constant-time
// comparison needs.
type tokens [][sha256.Size]byte

// ReadToken returns the first token in a file, with which this node authenticates to other nodes.
func ReadToken(file string) (string, error) {
	first, _, err := readTokens(file)
	return first, err
}

// readTokens returns the tokens in a file, one per line.
func readTokens(file string) (first string, all tokens, err error) {
	data, err := textfile.Read(file)
	if err != nil {
		return "", nil, redact.FileError(err)
	}
	lines := strings.Fields(string(data))
	if len(data) > maxTokenFile || len(lines) == 0 || len(lines) > maxTokens {
		return "", nil, fmt.Errorf("%s contains %d tokens; list 1 to %d, one per line, in at most %d bytes", file, len(lines), maxTokens, maxTokenFile)
	}
	for i, token := range lines {
		if len(token) < minToken {
			return "", nil, fmt.Errorf("token %d in %s is %d bytes; use at least %d, without spaces", i+1, file, len(token), minToken)
		}
		all = append(all, sha256.Sum256([]byte(token)))
	}
	return lines[0], all, nil
}

// has reports whether token is one of t, in constant time.
func (t tokens) has(token string) bool {
	shown, known := sha256.Sum256([]byte(token)), 0
	for _, one := range t {
		known |= subtle.ConstantTimeCompare(one[:], shown[:])
	}
	return known == 1
}

// storeLocalToken creates the token for commands on this host. A node can serve without one.
func (s *Server) storeLocalToken(listen net.Addr) {
	if s.options.LocalTokenFile == "" {
		return
	}
	token := rand.Text()
	if err := localtoken.Write(s.options.LocalTokenFile, token, listen); err != nil {
		s.options.Logger.Error("cannot store the local token, so commands on this host need another login until the next start", "error", err)
		return
	}
	s.local = tokens{sha256.Sum256([]byte(token))}
}

// requireAuth wraps next so that only authorized requests reach it. A request that logs in as a
// NATS user has that user's rights. Any other needs a token or a client certificate if the server
// is private. If it is not, the request must pass requireKnownHost.
// Health checks always pass. A request is aborted when its credentials are revoked.
func (s *Server) requireAuth(next http.Handler) (http.Handler, error) {
	known, err := s.knownTokens()
	if err != nil {
		return nil, errs.BadConfig("%s: %w", errs.Field("HTTPTokenFile"), err)
	}
	anonymous, throttle := s.requireKnownHost(next), rights.NewThrottle()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isHealthCheck(r) {
			next.ServeHTTP(w, r)
			return
		}
		name, password, _ := r.BasicAuth()
		user, token, state := s.options.Users.Find(name), tokenOf(r), r.TLS
		admits := func() bool { return s.admits(name, token, state, known()) }
		err := errs.ErrUnauthorized
		if user != nil {
			err = s.options.Users.LogIn(r.Context(), user, password)
		}
		switch {
		case user != nil && err == nil:
			s.admitted.serve(next, w, r.WithContext(rights.With(r.Context(), user)), func() bool { return s.options.Users.Admits(user) })
		case user == nil && admits():
			s.admitted.serve(anonymous, w, r, admits)
		case errors.Is(err, rights.ErrUnchecked), errors.Is(err, rights.ErrHeldBack):
			w.Header().Set("Retry-After", "1")
			errs.WriteJSON(w, http.StatusServiceUnavailable, errs.Body{Code: "unavailable", Text: err.Error()})
		default:
			if name != "" || token != "" { // wget and browsers send their credentials only after a 401
				throttle.Wait(r.Context())
			}
			// This makes a browser prompt for a name and a password, which can be a token.
			w.Header().Set("WWW-Authenticate", `Basic realm="watchcast", charset="UTF-8"`)
			if s.options.UsersOnly {
				w.Header().Set("Watch-Login", "user") // so that commands do not suggest a token
			}
			if s.local != nil {
				localtoken.Offer(w, r, s.options.LocalTokenFile)
			}
			body, status := errs.ToHTTP(fmt.Errorf("%w; %s", errs.ErrUnauthorized, s.loginAdvice()))
			errs.WriteJSON(w, status, body)
		}
	}), nil
}

// loginAdvice says how a client can log in.
func (s *Server) loginAdvice() string {
	var ways []string
	if s.options.Users.Any() {
		ways = append(ways, "a user and password")
	}
	if s.options.TokenFile != "" && !s.options.UsersOnly {
		ways = append(ways, "a token (as a bearer token or password)")
	}
	if s.options.TLS.CA != "" && !s.options.UsersOnly {
		ways = append(ways, "a cluster certificate")
	}
	if ways == nil {
		return "this node's NATS logins do not work over HTTP, so start it with --http-token-file and send that token, or give it a user with a password"
	}
	return "authenticate with " + strings.Join(ways, ", or ")
}

// admits reports whether a request without a known user gets full access. An unknown name may
// belong to a removed user, so it is rejected unless its password is a token.
func (s *Server) admits(name, token string, state *tls.ConnectionState, known tokens) bool {
	switch {
	case s.options.UsersOnly:
		return false
	case known.has(token), s.local.has(token):
		return true
	case name != "" && s.options.Users.Any():
		return false
	}
	return !s.options.Private() || s.certified(state)
}

// knownTokens returns a function with the tokens that are currently in the file.
func (s *Server) knownTokens() (func() tokens, error) {
	file := s.options.TokenFile
	if file == "" {
		return func() tokens { return nil }, nil
	}
	read := func() (tokens, error) {
		_, all, err := readTokens(file)
		return all, err
	}
	first, err := read()
	return reload.New("HTTP tokens", first, read, s.options.Logger).Get, err
}

// certified reports whether a connection has a client certificate from a CA that is currently
// trusted.
func (s *Server) certified(state *tls.ConnectionState) bool {
	return s.tls != nil && state != nil && len(state.VerifiedChains) > 0 && rights.Trusted(state, s.tls.Get().ClientCAs)
}

// tokenOf returns the token of a request, which is a bearer token or a password.
func tokenOf(r *http.Request) string {
	if _, password, ok := r.BasicAuth(); ok {
		return password
	}
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}
