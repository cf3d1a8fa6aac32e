package report

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"sync"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
)

const (
	// excerptEnd is how many bytes an excerpt shows of each end. Both fit in a reason, after a few
	// words of ours.
	excerptEnd = 120
	// keptEnd is how many it keeps, to recognize a value or a URL that continues beyond that.
	keptEnd = 4096
)

// Mask returns err for a report, which more users may read than the keys: without values, unless
// they are short, and without the password of any URL. If err is from [Output.Explain], that applies
// to the output.
func Mask(err error, values ...iter.Seq[[]byte]) error {
	if err == nil || sealing.IsConcealed(err) { // whose text is never reported
		return err
	}
	text := err.Error()
	if f, ok := errors.AsType[*failure](err); ok {
		return errors.New(strings.Replace(text, f.Error(), f.excerpt(secretsIn(f.output, values)), 1))
	}
	return errors.New(masked(text, secretsIn(text, values)))
}

// Values yields the stored values of states, which may be nil.
func Values(states ...*fanout.State) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for _, s := range states {
			if s == nil {
				continue
			}
			for e := range mirror.Stored(s).All() {
				if !yield(e.Value) {
					return
				}
			}
		}
	}
}

// masked replaces each run of secret bytes in text.
func masked(text string, secret []bool) string {
	var b strings.Builder
	for i := range len(text) {
		if !secret[i] {
			b.WriteByte(text[i])
		} else if i == 0 || !secret[i-1] {
			b.WriteString("***")
		}
	}
	return b.String()
}

// Output keeps the start and the end of a command's output. Compilers and nginx print the cause of
// a failure first, and Python prints it last.
type Output struct {
	mu         sync.Mutex
	head, tail []byte
}

// Tee returns a writer that adds to the output, and copies to w unless that is nil. It ignores w's
// errors, so that a closed log does not fail the command.
func (o *Output) Tee(w io.Writer) io.Writer { return tee{o, w} }

type tee struct {
	output *Output
	copy   io.Writer
}

func (t tee) Write(p []byte) (int, error) {
	t.output.add(p)
	if t.copy != nil {
		t.copy.Write(p)
	}
	return len(p), nil
}

func (o *Output) add(p []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := min(len(p), keptEnd-len(o.head))
	o.head, o.tail = append(o.head, p[:n]...), append(o.tail, p[n:]...)
	o.tail = o.tail[max(0, len(o.tail)-keptEnd):]
}

// Explain adds an excerpt of the output, on one line, to the error of the command, unless that is
// nil. Pass the result through [Mask] before reporting it.
func (o *Output) Explain(err error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	output := string(o.head) + string(o.tail)
	if err == nil || strings.TrimSpace(output) == "" {
		return err
	}
	return &failure{err, output}
}

// failure is the error of a command that has printed something.
type failure struct {
	err    error
	output string
}

func (f *failure) Error() string { return f.excerpt(make([]bool, len(f.output))) }

func (f *failure) excerpt(secret []bool) string {
	var text string
	if tail := len(f.output) - excerptEnd; tail > excerptEnd {
		text = masked(f.output[:excerptEnd], secret) + " … " + masked(f.output[tail:], secret[tail:])
	} else {
		text = masked(f.output, secret)
	}
	return fmt.Sprintf("%v: %s", f.err, strings.Join(strings.Fields(strings.ToValidUTF8(text, "")), " "))
}
