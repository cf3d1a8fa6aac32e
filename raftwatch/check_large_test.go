package raftwatch

import (
	"iter"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestForgottenChangesOfLargeValues: CheckChanges finds every change, and a snapshot all but those
// deep inside a value that exceeds its budget.
func TestForgottenChangesOfLargeValues(t *testing.T) {
	const size = snapshotBudget * 2 / 3 // only the first of two values is hashed whole
	for name, c := range map[string]struct {
		key    string
		change func([]byte) []byte
		logged bool
	}{
		"length":                    {"b", func(v []byte) []byte { return v[1:] }, true},
		"head":                      {"b", func(v []byte) []byte { v[endBytes-1]++; return v }, true},
		"tail":                      {"b", func(v []byte) []byte { v[size-endBytes]++; return v }, true},
		"middle, within the budget": {"a", func(v []byte) []byte { v[size/2]++; return v }, true},
		"middle, beyond the budget": {"b", func(v []byte) []byte { v[size/2]++; return v }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log natstest.LogBuffer
				state := map[string][]byte{"a": make([]byte, size), "b": make([]byte, size)}
				m, _ := newMachine(t, func(o *Options) {
					o.Logger = slog.New(slog.NewTextHandler(&log, nil))
					o.State = func() iter.Seq2[string, []byte] {
						return func(yield func(string, []byte) bool) { _ = yield("a", state["a"]) && yield("b", state["b"]) }
					}
				})
				state[c.key] = c.change(state[c.key])
				if err := m.CheckChanges(); err == nil || !strings.Contains(err.Error(), `"`+c.key+`" has a different value`) {
					t.Errorf("CheckChanges returns %v; want it to list %s", err, c.key)
				}
				if _, err := m.FSM().Snapshot(); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if logged := strings.Contains(log.String(), "changes of 1 keys"); logged != c.logged {
					t.Errorf("the log is %q; want an error about one key: %t", log.String(), c.logged)
				}
			})
		})
	}
}
