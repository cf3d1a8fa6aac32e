package linear

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// never is the time of the response for a request whose outcome is unknown.
const never = math.MaxInt64

// checkTime limits the search for one key. A search that does not finish proves nothing, and fails the
// test.
const checkTime = 20 * time.Second

// history records the requests and responses of all clients, with the time of this process's clock.
type history struct {
	begun time.Time

	mu  sync.Mutex
	ops map[string][]porcupine.Operation // by key
	// away has the refused writes, for the log. If one of them took effect after all, the history
	// is wrong.
	away map[string][]string // by key
}

func newHistory() *history {
	return &history{begun: time.Now(), ops: make(map[string][]porcupine.Operation), away: make(map[string][]string)}
}

// now returns the time for the start of a request.
func (h *history) now() int64 { return int64(time.Since(h.begun)) }

// add records a request of a client that started at call and has just returned.
func (h *history) add(client int, call int64, in input, out output) {
	back := h.now()
	if out.result == unknown {
		back = never
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops[in.key] = append(h.ops[in.key], porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: back})
}

// turnedAway records a write that was refused, and so must not change anything.
func (h *history) turnedAway(call int64, in input, out output) {
	line := fmt.Sprintf("%v: %s → turned away: %s", time.Duration(call), in, out.why)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.away[in.key] = append(h.away[in.key], line)
}

func (h *history) keys() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	keys := make([]string, 0, len(h.ops))
	for key := range h.ops {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

// summary counts the outcomes.
func (h *history) summary() (ops, unknowns int, text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var results [unknown + 1]int
	for _, of := range h.ops {
		for _, op := range of {
			results[op.Output.(output).result]++
			ops++
		}
	}
	return ops, results[unknown], fmt.Sprintf("%d operations on %d keys: %d done, %d absent, %d conflicts, %d of unknown outcome",
		ops, len(h.ops), results[done], results[absent], results[conflict], results[unknown])
}

// check returns the first error in the history. If the operations of a key have no valid order, it
// writes a diagram of them to dir.
func (h *history) check(dir string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []porcupine.Operation
	for _, ops := range h.ops {
		all = append(all, ops...)
		if err := growing(ops, func(input) bool { return true }); err != nil {
			return err // the search would find this, too, but later and with a worse message
		}
	}
	if err := growing(all, func(in input) bool { return in.operation != get }); err != nil {
		return err
	}
	for key, ops := range h.ops {
		verdict, info := porcupine.CheckOperationsVerbose(model, thin(ops), checkTime)
		if verdict == porcupine.Ok {
			continue
		}
		path := filepath.Join(dir, key+".html")
		if err := porcupine.VisualizePath(model, info, path); err != nil {
			path = err.Error()
		}
		if verdict == porcupine.Unknown {
			return fmt.Errorf("the operations on %s were not checked within %v; see %s:\n%s", key, checkTime, path, list(ops))
		}
		return fmt.Errorf("no order explains the operations on %s; see %s:\n%s%s", key, path, list(ops), strings.Join(h.away[key], "\n"))
	}
	return nil
}

// growing checks revisions. No two changes may share one. An operation for which counts is true must
// not have a lower revision than one that had returned before it began; for a change it must be higher.
func growing(ops []porcupine.Operation, counts func(input) bool) error {
	var told []porcupine.Operation // operations whose response has a revision
	changes := make(map[uint64]porcupine.Operation)
	for _, op := range ops {
		out := op.Output.(output)
		if out.result != done {
			continue
		}
		told = append(told, op)
		if op.Input.(input).operation == get {
			continue
		}
		if other, ok := changes[out.revision]; ok {
			return fmt.Errorf("two changes have one revision: %s and %s", describe(op), describe(other))
		}
		changes[out.revision] = op
	}
	back := slices.Clone(told)
	slices.SortFunc(back, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	slices.SortFunc(told, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	var newest porcupine.Operation // newest of those that returned before op began
	var at uint64
	for _, op := range told {
		for len(back) > 0 && back[0].Return < op.Call {
			if revision := back[0].Output.(output).revision; revision > at {
				newest, at = back[0], revision
			}
			back = back[1:]
		}
		in, revision := op.Input.(input), op.Output.(output).revision
		if counts(in) && (revision < at || revision == at && in.operation != get) {
			return fmt.Errorf("%s began after %s had returned", describe(op), describe(newest))
		}
	}
	return nil
}

// list formats the operations in the order of their start, for a log.
func list(ops []porcupine.Operation) string {
	ops = slices.Clone(ops)
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	var lines strings.Builder
	for _, op := range ops {
		back := "never"
		if op.Return != never {
			back = time.Duration(op.Return).String()
		}
		fmt.Fprintf(&lines, "%v to %s, client %d: %s\n", time.Duration(op.Call), back, op.ClientId, describe(op))
	}
	return lines.String()
}

func describe(op porcupine.Operation) string { return model.DescribeOperation(op.Input, op.Output) }

func (h *history) mustHold(t *testing.T) {
	t.Helper()
	_, _, text := h.summary()
	t.Log(text)
	begun := time.Now()
	if err := h.check(t.ArtifactDir()); err != nil {
		t.Error(err)
	}
	t.Logf("checked in %v", time.Since(begun).Round(time.Millisecond))
}
