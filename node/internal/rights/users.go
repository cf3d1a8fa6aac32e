package rights

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"reflect"
	"regexp"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/nats/protocol"
)

// Users are the users who can log in over HTTP. They can be replaced at any time.
type Users struct {
	byName atomic.Pointer[map[string]*User]
}

// Login is a user with a password.
type Login struct {
	Name, Password string              // the password itself, or its bcrypt hash
	May            *server.Permissions // over NATS; nil: everything
}

// Replace sets the users. It omits one without a name, which could never log in.
func (u *Users) Replace(all []Login, subjects protocol.Subjects) {
	_ = subjects.Check() // fills in the defaults; the node has already rejected invalid roots
	before, next := u.all(), make(map[string]*User, len(all))
	for _, one := range all {
		if one.Name == "" {
			continue
		}
		if known := before[one.Name]; known != nil && known.password == one.Password && reflect.DeepEqual(known.may, one.May) {
			next[one.Name] = known
			continue
		}
		user := &User{Name: one.Name, subjects: subjects, may: one.May, login: login{password: one.Password}}
		user.changed, user.end = context.WithCancel(context.Background())
		next[one.Name] = user
	}
	u.byName.Store(&next)
	for name, user := range before {
		if next[name] != user {
			user.end()
		}
	}
}

func (u *Users) all() map[string]*User {
	if all := u.byName.Load(); all != nil {
		return *all
	}
	return nil
}

// Find returns the user with a name, or nil.
func (u *Users) Find(name string) *User { return u.all()[name] }

// Any reports whether there are users.
func (u *Users) Any() bool { return len(u.all()) > 0 }

var hash = regexp.MustCompile(`^\$2[abxy]\$\d{2}\$`)

// Hashed reports whether nats-server takes a password for a bcrypt hash.
func Hashed(password string) bool { return hash.MatchString(password) }

// login checks the password of a user.
type login struct {
	password string // or its bcrypt hash
	mu       sync.Mutex
	right    atomic.Pointer[[sha256.Size]byte] // hash of the password that bcrypt has accepted
}

// Accepts reports whether a password is correct. bcrypt is slow, so the correct password is checked only once, and
// wrong ones are checked one at a time, which keeps them from occupying every core.
func (l *login) Accepts(password string) bool {
	shown := sha256.Sum256([]byte(password))
	same := func(known [sha256.Size]byte) bool { return subtle.ConstantTimeCompare(known[:], shown[:]) == 1 }
	if !Hashed(l.password) {
		return same(sha256.Sum256([]byte(l.password)))
	}
	cached := func() bool {
		right := l.right.Load()
		return right != nil && same(*right)
	}
	if cached() {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if cached() { // checked by another request while this one waited
		return true
	}
	if bcrypt.CompareHashAndPassword([]byte(l.password), []byte(password)) != nil {
		return false
	}
	l.right.Store(&shown)
	return true
}
