package proposer

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/usage"
)

const (
	quotaAdvice  = "delete keys, or raise --max-data-bytes on every node"
	prefixAdvice = "delete keys under it, or raise --max-prefix-bytes on every node"
)

// maxRestartValue bounds how far [Options.RestartKey] can exceed the quota.
const maxRestartValue = 1 << 10

// reserve admits c under the quota. The caller must release the reservation.
func (p *Proposer) reserve(c fsm.Command) (fsm.Reservation, error) {
	if c.Op == fsm.CommandPut && c.Key == p.o.RestartKey && c.TTL != 0 && len(c.Value) <= maxRestartValue {
		return fsm.Reservation{}, nil
	}
	r, err := p.o.Quota.Reserve(c)
	if errors.Is(err, kverr.ErrPrefixFull) {
		p.warnPrefixFull(err)
		return r, fmt.Errorf("%w; %s", err, prefixAdvice)
	}
	if err != nil {
		p.WarnFull()
		return r, fmt.Errorf("%w; %s", err, quotaAdvice)
	}
	return r, nil
}

// withKeptTTL returns a put that keeps its key's TTL as one that sets the same, because a full prefix
// still admits small keys that expire soon.
func (t *Term) withKeptTTL(c fsm.Command) fsm.Command {
	if c.KeepTTL {
		if e, _ := t.o.Machine.Get(c.Key); e.Expires != 0 {
			c.TTL = max(1, e.Expires-t.Time())
		}
	}
	return c
}

// fullWarning is the state of a warning that is logged at most once a minute.
type fullWarning struct {
	mu   sync.Mutex
	next time.Time
}

// warn calls log in the background if w is due, because the log may block.
func (p *Proposer) warn(w *fullWarning, log func(*slog.Logger)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Now().Before(w.next) || p.o.Life.StayOpen() != nil {
		return
	}
	w.next = time.Now().Add(time.Minute)
	go func() {
		defer p.o.Life.Done()
		log(logging.Unlimited(p.o.Logger))
	}()
}

func (p *Proposer) warnPrefixFull(err error) {
	p.warn(&p.prefixFull, func(log *slog.Logger) {
		log.Warn("a prefix is full, and writes that grow it are rejected; "+prefixAdvice, "error", errs.Text(err))
	})
}

// WarnFull logs that the store is full, and under which prefixes. That takes a scan of all keys, so
// it runs in the background, at most once a minute.
func (p *Proposer) WarnFull() {
	p.warn(&p.full, func(log *slog.Logger) {
		log.Warn("the store is full, and writes that grow it are rejected; "+quotaAdvice, "bytes", p.o.Quota.Used(), "limit", p.o.MaxDataBytes,
			"largest", usage.Scan{Keys: p.o.Machine.Outline(), Pause: p.o.Life.Context().Err}.Largest())
	})
}
