package rights

import (
	"context"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Users are the users who can log in over HTTP. They can be replaced at any time.
type Users struct {
	byName atomic.Pointer[map[string]*User]
	gate   atomic.Pointer[Gate]
}

// Login is a user with a password.
type Login struct {
	Name     string
	Password *Password
	May      *server.Permissions // over NATS; nil: everything
	Flag     string              // the flag whose file lists the user
}

// Replace sets the users. It omits one without a name, which could never log in.
func (u *Users) Replace(all []Login, subjects protocol.Subjects) {
	_ = subjects.Check() // fills in the defaults; the node has already rejected invalid roots
	before, next := u.all(), make(map[string]*User, len(all))
	for _, one := range all {
		if one.Name == "" {
			continue
		}
		if known := before[one.Name]; known != nil && known.Password.Same(one.Password) && reflect.DeepEqual(known.may, one.May) {
			next[one.Name] = known
			continue
		}
		user := &User{Name: one.Name, Password: one.Password, subjects: subjects, may: one.May, flag: one.Flag}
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

// SetGate makes a gate review all further logins.
func (u *Users) SetGate(gate Gate) { u.gate.Store(&gate) }

// LogIn is [Password.Check] for a user, but may also return [ErrHeldBack].
func (u *Users) LogIn(ctx context.Context, user *User, password string) error {
	err := user.Password.Check(ctx, password)
	if gate := u.gate.Load(); gate != nil {
		return (*gate).Review(ctx, user.Name, password, err)
	}
	return err
}

// Admits reports whether a user who has logged in is still unchanged, and not held back.
func (u *Users) Admits(user *User) bool {
	gate := u.gate.Load()
	return user.Changed().Err() == nil && (gate == nil || !slices.Contains((*gate).HeldBack(), user.Name))
}

// Any reports whether there are users.
func (u *Users) Any() bool { return len(u.all()) > 0 }
