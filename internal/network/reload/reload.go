// Package reload reads files again while a process runs, so that certificates, tokens and
// credentials can be replaced without a restart. If a new file cannot be used, the last valid
// content stays in use.
package reload

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// Period is the minimum time between two reads by [Value.Get].
const Period = time.Second

// Value holds the last valid content of some files.
type Value[T any] struct {
	name string // for the log
	read func() (T, error)
	log  *slog.Logger

	failed atomic.Bool // the last read has failed

	mu   sync.Mutex
	last T         // last valid content
	at   time.Time // when the files were last read
}

// New returns a Value with the content first, which the caller has just read. If a later read
// fails, the log line refers to the content by name.
func New[T any](name string, first T, read func() (T, error), log *slog.Logger) *Value[T] {
	return &Value[T]{name: name, read: read, log: log, last: first, at: time.Now()}
}

// Get returns the content of the files. It reads them again if the last time was at least one
// [Period] ago.
func (v *Value[T]) Get() T {
	v.mu.Lock()
	if time.Since(v.at) < Period {
		defer v.mu.Unlock()
		return v.last
	}
	v.at = time.Now() // so that other callers use the last content during the read
	v.mu.Unlock()
	return v.Read()
}

// Read reads the files again and returns their content. It logs a new certificate.
func (v *Value[T]) Read() T {
	next, err := v.read()
	v.failed.Store(err != nil)
	v.mu.Lock()
	before := certificate(v.last)
	if err == nil {
		v.last = next
	}
	last := v.last
	v.mu.Unlock()
	if err != nil {
		v.log.Error("cannot use the new "+v.name+"; keeping the previous ones", "error", err)
	} else if now := certificate(next); before != nil && now != nil && !now.Equal(before) {
		v.log.Info("reloaded the "+v.name+"", "expires", now.NotAfter)
	}
	return last
}

// Rejected reports whether the files cannot be used. It reads them first, as [Value.Get] does. v
// may be nil.
func (v *Value[T]) Rejected() bool {
	if v != nil && !v.failed.Load() {
		v.Get()
	}
	return v.StillRejected()
}

// StillRejected is like [Value.Rejected], but reads the files only if the last read has failed.
func (v *Value[T]) StillRejected() bool {
	if v == nil || !v.failed.Load() {
		return false
	}
	v.Read()
	return v.failed.Load()
}

// Certified is content with a certificate, so that [Value.Read] can log a new one.
type Certified interface{ Leaf() *x509.Certificate }

// certificate returns the certificate in content, or nil.
func certificate(content any) *x509.Certificate {
	switch c := content.(type) {
	case *tls.Config:
		if len(c.Certificates) > 0 {
			return c.Certificates[0].Leaf
		}
	case Certified:
		return c.Leaf()
	}
	return nil
}
