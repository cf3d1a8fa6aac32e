// Package sealing opens the sealed values of a state just before they are used, so that cache
// files and reports never hold them in clear text. It leaves decryption to an [Identity], so that
// only the programs that have one link age.
package sealing

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// Identity returns the clear text of a sealed value. Its errors contain none, because they are
// reported.
type Identity interface {
	Open(key string, value []byte) ([]byte, error)
}

// Error means that a value cannot be opened. It names the key, and may be logged and reported.
type Error struct{ error }

func (e Error) Unwrap() error { return e.error }

// NoIdentity returns the error of a command that needs a sealed value, and has no identity.
func NoIdentity(key string) error {
	return fmt.Errorf("the value of %s is sealed; pass --identity", fanout.SubjectForm(key))
}

// Opener opens successive states, and decrypts only the values that have changed. Only one
// goroutine at a time may use it.
type Opener struct {
	Identity Identity // if nil, a sealed value is an error
	// Rule is that of the reader. An opened value is a string, except that [typed.Typed] reads one
	// without a type as it reads any other.
	Rule typed.Rule

	state    *fanout.State     // the last one, for the keys to which its values are bound
	results  map[string]result // by key, for the sealed values
	searched bool              // results includes every sealed value of state
}

// result is the outcome of opening an event.
type result struct {
	key    string // in the store
	stored *fanout.Event
	opened *fanout.Event // stored, unless it was opened
	err    error
	// overridden is set if opened is the {} of a later layer, and so holds no secret.
	overridden bool
}

// Open returns s with each sealed value in clear text, or an [Error] if any cannot be opened.
func (o *Opener) Open(s *fanout.State) (*fanout.State, error) {
	opened := o.OpenSome(s)
	if failed := o.keys(true); len(failed) > 0 {
		defer o.Retry()
		return nil, o.results[failed[0]].err
	}
	return opened, nil
}

// OpenSome is like [Opener.Open], but leaves the values that it cannot open as they are. It is for
// a reader that rejects those that it needs, as [fanout.State.Decode] does.
func (o *Opener) OpenSome(s *fanout.State) *fanout.State {
	var searched *fanout.State
	if o.searched {
		searched = o.state
	}
	o.Prune(s)
	for _, e := range fanout.Internal(private.Key{}).Diff(searched, s) {
		if e != nil {
			o.Event(e)
		}
	}
	o.searched = true
	var opened []*fanout.Event
	for _, r := range o.results {
		if r.opened != r.stored {
			opened = append(opened, r.opened)
		}
	}
	if opened == nil {
		return s
	}
	return fanout.Internal(private.Key{}).Edit(s, opened, nil)
}

// Event returns a put of the state that was last passed to Prune, with its value in clear text, or
// else the put itself and an [Error]. The same put yields the same pointer each time, because a
// directory's sync compares those.
func (o *Opener) Event(e *fanout.Event) (*fanout.Event, error) {
	if r := o.results[e.Key]; r.stored == e {
		return r.opened, r.err
	}
	if !typed.HoldsSealed(e.Value) {
		return e, nil
	}
	r := result{key: o.state.StoredKey(e.Key), stored: e, opened: e}
	if o.Identity == nil {
		r.err = Error{NoIdentity(r.key)}
	} else if value, err := o.Identity.Open(r.key, e.Value); err != nil {
		r.err = Error{err}
	} else if empty := fanout.Internal(private.Key{}).Override(o.state, e, value); empty != nil {
		r.opened, r.overridden = empty, true
	} else if !bytes.Equal(value, e.Value) { // otherwise the application has asked for ciphertext
		r.opened = new(*e)
		r.opened.Value = value
		if e.Type != 0 || o.Rule != typed.Typed {
			r.opened.Type = form.String
		}
	}
	if o.results == nil {
		o.results = make(map[string]result)
	}
	o.results[e.Key] = r
	return r.opened, r.err
}

// Prune forgets the values that are not in s.
func (o *Opener) Prune(s *fanout.State) {
	o.state, o.searched = s, false
	maps.DeleteFunc(o.results, func(key string, r result) bool { return s.Entry(key) != r.stored })
}

// Retry makes the next use try the values that could not be opened again, because the identity may
// have gained a key. It is due only after a rejection, so that values for other consumers cost
// nothing per change.
func (o *Opener) Retry() {
	maps.DeleteFunc(o.results, func(_ string, r result) bool { return r.err != nil })
	o.searched = false // or they would pass for values in clear text
}

// Opened returns the keys whose values were opened, in order.
func (o *Opener) Opened() []string { return o.keys(false) }

func (o *Opener) keys(failed bool) (keys []string) {
	for key, r := range o.results {
		if failed && r.err != nil || !failed && r.opened != r.stored && !r.overridden {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// concealed is an error from code that has seen clear text.
type concealed struct{ error }

func (c concealed) Unwrap() error { return c.error }

// Conceal wraps an error from code that has used the last opened state. Its text, for the log,
// omits whole sealed values. If the code needed a value that could not be opened, Conceal returns
// the reason for that instead.
func (o *Opener) Conceal(err error) error {
	if err == nil {
		return nil
	}
	if needed, ok := errors.AsType[*typed.SealedError](err); ok {
		for _, r := range o.results {
			if r.key == needed.Key && r.err != nil {
				o.Retry()
				return r.err
			}
		}
	}
	var secrets, pairs []string
	for _, key := range o.Opened() {
		text := strings.TrimSpace(string(typed.Typed.Text(o.results[key].opened.Value, 0)))
		quoted := strconv.Quote(text)
		secrets = append(secrets, text, quoted[1:len(quoted)-1])
	}
	if secrets == nil {
		return err
	}
	slices.SortFunc(secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // one may start with another
	for _, secret := range secrets {
		if secret != "" {
			pairs = append(pairs, secret, "[sealed]")
		}
	}
	return concealed{kverr.New(strings.NewReplacer(pairs...).Replace(err.Error()), err)}
}

// IsConcealed reports whether [Reason] withholds the text of err.
func IsConcealed(err error) bool { return errors.As(err, new(concealed)) }

// Reason returns the text of err for a report, which is stored as a key. The text of a concealed
// error is not safe there: it may quote a part of a value, and which words are masked lets a writer
// test guesses.
func Reason(err error) string {
	if IsConcealed(err) {
		return "the reason is only in the consumer's log, because it may quote a sealed value"
	}
	return err.Error()
}
