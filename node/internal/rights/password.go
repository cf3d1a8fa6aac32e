package rights

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"maps"
	"net"
	"regexp"
	"runtime"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/time/rate"

	"github.com/watchcast/watchcast/internal/timing"
)

// The errors of [Password.Check].
var (
	ErrWrongPassword = errors.New("wrong password")
	// ErrUnchecked means that the password may be correct. The client should retry, and then has a higher priority.
	ErrUnchecked = errors.New("the password was not checked, because other clients are trying too many wrong ones for this user; retry")
)

const (
	maxOvertaken  = 4    // wrong passwords that may be checked ahead of a login before it gets ErrUnchecked
	maxRemembered = 4096 // guesses, and hosts, for each user
	steadyWeight  = 1000 // priority of an attempt from a host that has not tried another password, instead of 1
)

// bcryptSlots keeps logins from occupying more than half of the cores. A user waits for one slot at a time, so users
// take turns.
var bcryptSlots = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

var hash = regexp.MustCompile(`^\$2[abxy]\$\d{2}\$`)

// Hashed reports whether nats-server takes a password for a bcrypt hash.
func Hashed(password string) bool { return hash.MatchString(password) }

type digest = [sha256.Size]byte

// Password checks the logins of one user, over both NATS and HTTP.
//
// bcrypt takes about 0.1 s, so it runs once for each distinct password, and never again once it has accepted one. Until
// then, only bcrypt can tell a right password from a wrong one, so the likeliest goes first: the one that was tried
// most, above all by hosts that have tried no other.
type Password struct {
	stored string // the password itself, or its bcrypt hash
	hashed bool

	mu       sync.Mutex
	right    *digest // nil until bcrypt has accepted a password
	guesses  map[digest]*guess
	hosts    map[string]digest // the first password that each host tried
	failures int               // passwords that bcrypt has rejected
	checking bool              // a login is running bcrypt, or waiting for a slot
	checked  sync.Cond         // signals that checking has become false
}

// guess is a password that clients have tried.
type guess struct {
	key      []byte // see bcryptKey
	priority int
	waiting  int // logins
	wrong    bool
}

// NewPassword returns the check for a password, or for its bcrypt hash.
func NewPassword(stored string) *Password {
	p := &Password{stored: stored, hashed: Hashed(stored)}
	p.checked.L = &p.mu
	if p.hashed {
		p.guesses, p.hosts = make(map[digest]*guess), make(map[string]digest)
	} else {
		p.right = new(sha256.Sum256([]byte(stored)))
	}
	return p
}

// Same reports whether p and other check against the same password or hash.
func (p *Password) Same(other *Password) bool { return other != nil && p.stored == other.stored }

// Check returns nil if a client at address, which is host:port, has presented the correct password. Otherwise it
// returns [ErrWrongPassword] or [ErrUnchecked]. It may wait for a few runs of bcrypt.
func (p *Password) Check(ctx context.Context, password, address string) error {
	key := []byte(password)
	if p.hashed {
		key = bcryptKey(password)
	}
	shown := sha256.Sum256(key)

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.right == nil {
		g := p.note(shown, key, address)
		g.waiting++
		defer func() { g.waiting-- }()
		for giveUp := p.failures + maxOvertaken; p.right == nil; {
			switch {
			case g.wrong:
				return ErrWrongPassword
			case p.failures >= giveUp || ctx.Err() != nil:
				return ErrUnchecked
			case p.checking:
				p.checked.Wait()
			default:
				p.checkLikeliest(ctx)
			}
		}
	}
	if subtle.ConstantTimeCompare(p.right[:], shown[:]) != 1 {
		return ErrWrongPassword
	}
	return nil
}

// bcryptKey returns the 72 bytes that bcrypt uses of a password: it appends a zero byte, and repeats or truncates the
// result. A hash accepts every password with the right key, and no other.
func bcryptKey(password string) []byte {
	password += "\x00"
	key := make([]byte, 72)
	for i := range key {
		key[i] = password[i%len(password)]
	}
	return key
}

// note records an attempt. The caller holds p.mu.
func (p *Password) note(shown digest, key []byte, address string) *guess {
	if len(p.guesses) >= maxRemembered {
		maps.DeleteFunc(p.guesses, func(_ digest, g *guess) bool { return g.waiting == 0 })
	}
	if len(p.hosts) >= maxRemembered {
		clear(p.hosts)
	}
	g := p.guesses[shown]
	if g == nil {
		g = &guess{key: key}
		p.guesses[shown] = g
	}
	host, _, _ := net.SplitHostPort(address) // in-process clients have none
	if _, known := p.hosts[host]; !known {
		p.hosts[host] = shown
	}
	if p.hosts[host] == shown {
		g.priority += steadyWeight
	} else {
		g.priority++
	}
	return g
}

// checkLikeliest runs bcrypt for one of the waiting logins, of which the caller is one. The caller holds p.mu, which is
// released in the meantime.
func (p *Password) checkLikeliest(ctx context.Context) {
	var best *guess
	for _, g := range p.guesses {
		if g.waiting > 0 && !g.wrong && (best == nil || g.priority > best.priority) {
			best = g
		}
	}
	p.checking = true
	p.mu.Unlock()
	var ran, accepted bool
	select {
	case bcryptSlots <- struct{}{}:
		ran, accepted = true, bcrypt.CompareHashAndPassword([]byte(p.stored), best.key) == nil
		<-bcryptSlots
	case <-ctx.Done():
	}
	p.mu.Lock()
	p.checking = false
	p.checked.Broadcast()
	if accepted {
		p.right, p.guesses, p.hosts = new(sha256.Sum256(best.key)), nil, nil
	} else if ran {
		best.wrong = true
		p.failures++
	}
}

// Throttle slows down clients that keep retrying with wrong credentials, whose connections and TLS handshakes would
// otherwise take CPU time from the others.
type Throttle struct{ prompt *rate.Limiter }

// NewThrottle returns a Throttle for one listener.
func NewThrottle() Throttle { return Throttle{rate.NewLimiter(10, 100)} }

// Wait precedes a rejection. It takes a second if rejections are frequent, which is less than the 2 s after which
// nats.go would report a timeout instead.
func (t Throttle) Wait(ctx context.Context) {
	if t.prompt.Allow() {
		return
	}
	timing.Sleep(ctx, time.Second)
}
