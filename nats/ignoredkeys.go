package nats

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

const (
	ignoredBurst    = 3           // warnings that are logged without delay
	ignoredInterval = time.Minute // between further ones
	ignoredShown    = 5           // keys per line
	ignoredGone     = 1024        // deleted names that may be remembered, so that one that comes and goes is logged once
)

// ignoredKeys logs the keys that set no field of a [Settings].
//
// Programs share prefixes and run on their defaults on purpose, so the first state gets one line at
// level Info. A key that appears later is probably meant to have an effect, and gets a warning. All
// keys under one unknown name count as one.
type ignoredKeys struct {
	applier *applier // for its pattern and logger

	// Used only by decode.
	states int                 // that were decoded without an error
	known  map[ignoredName]int // the value of states when each name was last seen
	limit  *rate.Limiter

	mu      sync.Mutex  // held while logging, so that no line follows Settings.Close
	pending int         // names that have yet to be logged
	shown   []string    // the first of them
	delayed *time.Timer // logs them; nil unless they are waiting for the limit
}

// ignoredName is a key or a prefix, and optionally a place inside that key's JSON value.
type ignoredName struct{ key, part string }

func newIgnoredKeys(a *applier) *ignoredKeys {
	return &ignoredKeys{
		applier: a, known: make(map[ignoredName]int),
		limit: rate.NewLimiter(rate.Every(ignoredInterval), ignoredBurst),
	}
}

// decode calls [fanout.State.Decode], and logs what that ignores. It rejects a key that another
// library's tag assigns to a field, because that field would keep its default. Only one goroutine
// at a time calls it. The application is starting until it has accepted a state, which can be the
// cache file's after it has rejected the source's.
func (k *ignoredKeys) decode(state *fanout.State, prefix string, target any, starting bool) error {
	added := make(map[ignoredName]int)
	var shown []string
	var misnamed error
	present, internal := 0, 0
	err := state.Decode(prefix, typed.Checked{Target: target, Ignored: func(n *typed.Section, tag typed.ForeignTag) {
		name := ignoredName{n.Key(), n.Part()}
		if tag != (typed.ForeignTag{}) {
			misnamed = fmt.Errorf("%s sets no field, because it matches only the %s tag of the field %s; put that name in a json tag, or remove the key",
				name, tag.Library, tag.Field)
		} else if _, ok := k.known[name]; ok {
			k.known[name] = k.states
			present++
		} else if key, skipped := firstSetting(n); key == "" {
			internal += skipped
		} else {
			added[name] = k.states
			if len(shown) < ignoredShown {
				shown = append(shown, ignoredName{key, name.part}.String())
			}
		}
	}})
	if err = cmp.Or(err, misnamed); err != nil {
		return err // decoding has not reached every key, and the rejection is logged
	}
	if len(k.known) > present+ignoredGone {
		maps.DeleteFunc(k.known, func(_ ignoredName, seen int) bool { return seen != k.states })
	}
	maps.Copy(k.known, added)
	switch {
	case k.states == 0 && state.Len() == internal:
		k.applier.log.Info("no setting is stored under the prefix", "pattern", k.applier.pattern)
	case starting && len(added) > 0:
		k.log(slog.LevelInfo, len(added), shown)
	case len(added) > 0:
		k.warn(len(added), shown)
	}
	k.states++
	return nil
}

func (n ignoredName) String() string {
	if n.part == "" {
		return fanout.SubjectForm(n.key)
	}
	return fmt.Sprintf("%s at %.200s", fanout.SubjectForm(n.key), n.part)
}

// firstSetting returns the first key at or under n that belongs to neither a lock nor a rollout
// report. If there is none, it returns the number of those that do. A mirror knows no TTLs, so it
// goes by a lock's name and a report's fields.
func firstSetting(n *typed.Section) (key string, skipped int) {
	for e := range n.Entries {
		parent := e.Key[:max(0, strings.LastIndexByte(e.Key, '.'))]
		isLock := e.Key != n.Key() && strings.HasSuffix("."+parent, ".lock")
		isReport := bytes.Contains(e.Value, []byte(`"state"`)) && bytes.Contains(e.Value, []byte(`"digests"`))
		if !isLock && !isReport {
			return e.Key, 0
		}
		skipped++
	}
	return "", skipped
}

// warn logs new names as soon as the limit allows. Dropping them instead would hide a mistake that
// follows others.
func (k *ignoredKeys) warn(count int, shown []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pending += count
	k.shown = append(k.shown, shown[:min(len(shown), ignoredShown-len(k.shown))]...)
	if k.delayed != nil {
		return
	}
	if delay := k.limit.Reserve().Delay(); delay > 0 {
		k.delayed = time.AfterFunc(delay, k.flush)
	} else {
		k.logPending()
	}
}

// flush logs a delayed warning now.
func (k *ignoredKeys) flush() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.delayed != nil {
		k.delayed.Stop()
		k.logPending()
	}
}

func (k *ignoredKeys) logPending() {
	k.log(slog.LevelWarn, k.pending, k.shown)
	k.pending, k.shown, k.delayed = 0, nil, nil
}

func (k *ignoredKeys) log(level slog.Level, count int, shown []string) {
	keys := strings.Join(shown, ", ")
	if count > len(shown) {
		keys += fmt.Sprintf(" and %d more", count-len(shown))
	}
	k.applier.log.Log(context.Background(), level, "ignoring keys that set no field", "pattern", k.applier.pattern, "keys", keys)
}
