package proposer

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestRenewalsAreBatched(t *testing.T) {
	var many []string
	for i := range fsm.MaxBatch + 1 {
		many = append(many, fmt.Sprint("k", i))
	}
	for name, c := range map[string]struct {
		keys    []string
		entries uint64
	}{
		"a full batch":  {many[:fsm.MaxBatch], 1},
		"one more":      {many, 2},
		"one key twice": {[]string{"a", "a"}, 1},
		"a missing key": {[]string{"a", "missing", "b"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, l *leader) {
				failures := map[string]error{"missing": coded(protocol.CodeNotFound)}
				for _, key := range c.keys {
					if failures[key] == nil {
						wantError(t, "a put", l.write(expiring(key, time.Minute)), nil)
					}
				}
				l.wantEntries(c.entries, func() {
					var renewing sync.WaitGroup
					for _, key := range c.keys {
						renewing.Go(func() { wantError(t, "renewing "+key, errorOf(l.start(renewalOf(key)).Wait()), failures[key]) })
					}
					renewing.Wait()
				})
			})
		})
	}
}
