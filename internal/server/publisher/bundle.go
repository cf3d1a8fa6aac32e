package publisher

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// maxBundle is the size at which a bundle is full.
const maxBundle = 64 << 10

// eventOverhead is the maximum encoded size of an event, excluding its key and value.
const eventOverhead = 1 + 7*binary.MaxVarintLen64

// headerOverhead is more than the size of a bundle's header with one batch.
const headerOverhead = 80

// bundle collects the events under one key prefix, for the subscribers that watch the whole prefix.
type bundle struct {
	subject  string // empty if nobody subscribes to it
	data     []byte
	matching []byte // value of [protocol.HeaderMatching], with a leading space
	forms    protocol.Forms
	events   protocol.Range // revisions of the events
	after    uint64         // link of the first event
}

// bundling reports whether events are also published in bundles.
func (p *Publisher) bundling() bool {
	return p.o.Bundles && p.o.Interest != nil && p.o.Acks.allowBundles(time.Now())
}

// bundle adds an event to the bundles that have subscribers, and reports whether there are any.
// Form is the subject form of the key.
func (s *session) bundle(e *fanout.Event, form string) (subscribed bool, err error) {
	for tokens, prefix := range prefixes(form) {
		b := s.bundles[prefix]
		if b == nil {
			b = new(bundle)
			if subject, ok := s.p.o.Subjects.Bundle(strings.TrimPrefix(prefix+".>", "."), s.p.epoch); ok && s.p.o.Interest(subject) {
				b.subject = subject
			}
			s.bundles[prefix] = b
		}
		if b.subject == "" {
			continue
		}
		subscribed = true
		if len(b.data)+len(b.matching)+b.forms.SizeWith(e.Form)+len(e.Key)+len(e.Value)+eventOverhead+headerOverhead > maxBundle {
			if err := s.publishBundle(b); err != nil {
				return true, err
			}
		}
		if len(b.data) == 0 {
			b.events.From, b.after = e.Revision, s.changed.lastChanges(form)[tokens]
		}
		if len(b.data) == 0 || b.events.To != e.Revision {
			if n := s.countMatching(prefix); n < e.BatchSize { // a header costs CPU time for each subscriber
				b.matching = fmt.Appendf(b.matching, " %d=%d", e.Revision, n)
			}
		}
		b.data, b.events.To = protocol.AppendEvent(b.data, e), e.Revision
		b.forms.Add(e.Form)
		if len(b.data) >= maxBundle {
			if err := s.publishBundle(b); err != nil {
				return true, err
			}
		}
	}
	return subscribed, nil
}

// publishBundles flushes all bundles. Call it before publishing anything that must follow their
// events.
func (s *session) publishBundles() error {
	for _, b := range s.bundles {
		if err := s.publishBundle(b); err != nil {
			return err
		}
	}
	clear(s.bundles) // subscriptions may change, so check the interest again
	return nil
}

func (s *session) publishBundle(b *bundle) error {
	if len(b.data) == 0 {
		return nil
	}
	// The link takes the place of the reply subject, because a header would nearly double what each
	// subscriber allocates.
	m := nats.Msg{Subject: b.subject, Reply: strconv.FormatUint(b.after, 10), Data: b.data}
	forms := b.forms.Take()
	if len(b.matching) > 0 || forms != "" {
		m.Header = nats.Header{}
	}
	if len(b.matching) > 0 {
		m.Header.Set(protocol.HeaderMatching, string(b.matching[1:]))
	}
	protocol.SetForms(m.Header, forms)
	err := s.p.o.Conn.PublishMsg(&m)
	b.data, b.matching = b.data[:0], b.matching[:0]
	if cap(b.data) > 2*maxBundle {
		b.data = nil
	}
	if errors.Is(err, nats.ErrMaxPayload) {
		return s.resetTooLarge(b.subject, b.events)
	}
	return err
}
