package protocol

import (
	"fmt"
	"hash/fnv"
	"math"
	"strconv"
	"strings"
	"time"
)

// Headers that give a write a deadline in cluster time.
const (
	// HeaderClock is a [Reading]. The leader adds it to each reply to a write or a linearizable get.
	HeaderClock = "Watch-Clock"
	// HeaderWindow is the [Window] of one attempt of a write.
	HeaderWindow = "Watch-Window"
	// HeaderForgotten, with the value "true", accompanies [CodeLate]; see [LateError].
	HeaderForgotten = "Watch-Forgotten"
)

// MaxEraBytes limits the length of [Reading].Era.
const MaxEraBytes = 64

// Reading is a point in cluster time. The zero value stands for none.
type Reading struct {
	// Era names the epoch and the term, in a token that is opaque to clients. Times of different
	// eras are not comparable.
	Era  string
	Time time.Duration // sent in whole milliseconds, rounded down
}

// EraPrefix returns how the eras of all terms in a cluster and epoch start. Their times continue one
// another. It is short, because each write and reply carries the era, and must not change, because
// commands use it to date a backup.
func EraPrefix(cluster string, epoch uint64) string {
	hash := fnv.New64a()
	fmt.Fprint(hash, cluster, " ", epoch)
	return strconv.FormatUint(hash.Sum64(), 36) + "-"
}

// String returns the value of [HeaderClock].
func (r Reading) String() string { return string(r.append(make([]byte, 0, 96))) }

func (r Reading) append(b []byte) []byte {
	return strconv.AppendInt(append(append(b, r.Era...), ' '), r.Time.Milliseconds(), 10)
}

// ParseReading parses the value of [HeaderClock].
func ParseReading(text string) (r Reading, ok bool) {
	r, rest, ok := cutReading(text)
	return r, ok && rest == ""
}

// cutReading parses the first two words of text, and returns what follows them.
func cutReading(text string) (r Reading, rest string, ok bool) {
	era, text, _ := strings.Cut(text, " ")
	number, rest, _ := strings.Cut(text, " ")
	ms, err := strconv.ParseUint(number, 10, 64)
	if err != nil || ms > uint64(math.MaxInt64/time.Millisecond) || era == "" || len(era) > MaxEraBytes {
		return Reading{}, "", false
	}
	return Reading{Era: era, Time: time.Duration(ms) * time.Millisecond}, rest, true
}

// Window limits when one attempt of a write may take effect. The zero value sets no limit.
type Window struct {
	Until Reading // when the client stops waiting for the attempt
	// First is when the client sent the write's first attempt with a reading. The era is that of
	// the first attempt, but the time is by the same reading as Until; see [Window.AsRetry].
	First Reading
	// Ask is set instead of the readings by a client that has none. A leader that has a clock
	// rejects the attempt with a [LateError], and any other applies it.
	Ask bool
}

const askForClock = "ask"

// AsRetry turns the window of a first attempt into that of a retry. The write's first attempt with
// a reading was sent in era, and age ago.
//
// Stamps in the log never go back, and cluster time runs no faster than the leader's clock. So no
// earlier attempt has a stamp below the current time minus age by that clock, whatever its term.
func (w Window) AsRetry(era string, age time.Duration) Window {
	w.First = Reading{Era: era, Time: max(w.First.Time-atMost(age), 0)}
	return w
}

// IsZero reports whether the window sets no limit.
func (w Window) IsZero() bool { return w == Window{} }

// String returns the value of [HeaderWindow] for a window that is not zero.
func (w Window) String() string {
	if w.Ask {
		return askForClock
	}
	return string(w.First.append(append(w.Until.append(make([]byte, 0, 192)), ' ')))
}

// ParseWindow parses the values of [HeaderWindow], of which a request may have one. It returns an
// [*Error] if they are malformed.
func ParseWindow(values []string) (Window, error) {
	switch {
	case len(values) == 0:
		return Window{}, nil
	case len(values) > 1:
	case values[0] == askForClock:
		return Window{Ask: true}, nil
	default:
		until, rest, hasUntil := cutReading(values[0])
		if first, hasFirst := ParseReading(rest); hasUntil && hasFirst {
			return Window{Until: until, First: first}, nil
		}
	}
	return Window{}, &Error{CodeBadRequest, fmt.Sprintf("header %s is %.200q; send one value, either %s or ERA UNTIL FIRST_ERA FIRST with the times in milliseconds",
		HeaderWindow, strings.Join(values, ", "), askForClock)}
}

// LateError is the [CodeLate] error of an attempt that arrived outside its [Window]. The attempt
// changed nothing, and is not remembered under its request ID.
type LateError struct {
	// Forgotten means that the request ID is unknown, and that the store would no longer know it if
	// an earlier attempt had taken effect: [HeaderForgotten].
	Forgotten bool
}

// Error returns the code and the description.
func (e *LateError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the error as an [Error].
func (e *LateError) Unwrap() error {
	if e.Forgotten {
		return &Error{CodeLate, "the store no longer knows whether an earlier attempt took effect; if none can have, start over with the reading in " + HeaderClock}
	}
	return &Error{CodeLate, "the attempt has no deadline that is still valid; retry with the reading in " + HeaderClock}
}
