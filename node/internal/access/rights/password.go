package rights

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"regexp"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/time/rate"

	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/internal/base/timing"
)

// The errors of [Password.Check].
var (
	ErrWrongPassword = errors.New("wrong password")
	// ErrUnchecked means that the password may be correct. The client should retry.
	ErrUnchecked = errors.New("the password was not checked, because other clients are trying too many wrong ones for this user; retry")
)

const (
	maxAhead      = 20   // wrong passwords that may be checked while a login waits, before it gets ErrUnchecked
	maxRemembered = 4096 // wrong passwords, for each user
)

// bcryptSlots keeps logins from occupying more than half of the cores. A user waits for one slot at
// a time, so users take turns.
var bcryptSlots = make(chan struct{}, cores.Half())

var hash = regexp.MustCompile(`^\$2[abxy]\$\d{2}\$`)

// Hashed reports whether nats-server takes a password for a bcrypt hash.
func Hashed(password string) bool { return hash.MatchString(password) }

type digest = [sha256.Size]byte

// Password checks the logins of one user, over both NATS and HTTP.
//
// bcrypt takes about 0.1 s, so it runs once for each distinct password, in the order of arrival,
// and never again once it has accepted one.
type Password struct {
	stored   string // the password itself, or its bcrypt hash
	hashed   bool
	ofDigest bool          // stored is the hash of the password's digest; see [Hash.Clear]
	turn     chan struct{} // held by the login that runs bcrypt, or waits for a slot

	hashOnce sync.Once
	hash     []byte // see [Password.Hash]

	mu       sync.Mutex
	right    *digest // nil until bcrypt has accepted a password
	wrong    map[digest]bool
	failures int // runs of bcrypt that have rejected a password
}

// NewPassword returns the check for a password, or for its bcrypt hash.
func NewPassword(stored string) *Password {
	p := &Password{stored: stored, hashed: Hashed(stored)}
	if p.hashed {
		p.turn, p.wrong = make(chan struct{}, 1), make(map[digest]bool)
	} else {
		p.right = new(sha256.Sum256([]byte(stored)))
	}
	return p
}

// Same reports whether p and other check against the same password or hash.
func (p *Password) Same(other *Password) bool { return other != nil && p.stored == other.stored }

// Check returns nil if a client has presented the correct password. Otherwise it returns
// [ErrWrongPassword] or [ErrUnchecked]. It may wait for several runs of bcrypt.
func (p *Password) Check(ctx context.Context, password string) error {
	if p.ofDigest {
		sum := sha256.Sum256([]byte(password))
		password = string(sum[:])
	}
	key := []byte(password)
	if p.hashed {
		key = bcryptKey(password)
	}
	shown := sha256.Sum256(key)
	before, err := p.recall(shown)
	if !errors.Is(err, ErrUnchecked) || !timing.Acquire(ctx, p.turn) {
		return err
	}
	defer func() { <-p.turn }()
	// Without a limit, the queue could grow forever, because nats-server does not report that a
	// waiting client has left.
	failures, err := p.recall(shown)
	if !errors.Is(err, ErrUnchecked) || failures-before >= maxAhead || !timing.Acquire(ctx, bcryptSlots) {
		return err
	}
	err = bcrypt.CompareHashAndPassword([]byte(p.stored), key)
	<-bcryptSlots

	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.right, p.wrong = &shown, nil
		return nil
	}
	if len(p.wrong) >= maxRemembered {
		clear(p.wrong)
	}
	p.wrong[shown] = true
	p.failures++
	return ErrWrongPassword
}

// recall returns the verdict on a password, which is [ErrUnchecked] if it takes bcrypt.
func (p *Password) recall(shown digest) (failures int, verdict error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.right == nil && !p.wrong[shown]:
		verdict = ErrUnchecked
	case p.right == nil || subtle.ConstantTimeCompare(p.right[:], shown[:]) != 1:
		verdict = ErrWrongPassword
	}
	return p.failures, verdict
}

// bcryptKey returns the 72 bytes that bcrypt uses of a password: it appends a zero byte, and
// repeats or truncates the result. A hash accepts every password with the right key, and no other.
func bcryptKey(password string) []byte {
	password += "\x00"
	key := make([]byte, 72)
	for i := range key {
		key[i] = password[i%len(password)]
	}
	return key
}

// Throttle slows down clients that keep retrying with wrong credentials, whose connections and TLS
// handshakes would otherwise take CPU time from the others.
type Throttle struct{ prompt *rate.Limiter }

// NewThrottle returns a Throttle for one listener.
func NewThrottle() Throttle { return Throttle{rate.NewLimiter(10, 100)} }

// Wait precedes a rejection. It takes a second if rejections are frequent, which is less than the 2
// s after which nats.go would report a timeout instead.
func (t Throttle) Wait(ctx context.Context) {
	if t.prompt.Allow() {
		return
	}
	timing.Sleep(ctx, time.Second)
}
