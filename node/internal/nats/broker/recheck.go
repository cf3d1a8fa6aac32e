package broker

import (
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/nats"
)

// recheck is one reload's pass over the clients. It finds those whose permissions cannot be
// replaced while they are connected.
//
// nats-server accepts a subscription such as watch.> although watch.secret.> is denied, and filters
// the messages. It turns that filter off for a moment when it replaces a client's permissions. See
// ADR 45.
type recheck struct {
	reserved      []string                   // the subjects that are denied to every user
	subscriptions func() map[uint64][]string // by client ID; nil if they are unknown
	graceEnd      func() time.Time           // until when to wait for clients that are logging in; nil if they are disconnected
	disconnected  atomic.Int64
}

func newRecheck(s *server.Server, subjects nats.Subjects) *recheck {
	return &recheck{reserved: subjects.AnsweredByNodes(), subscriptions: sync.OnceValue(func() map[uint64][]string {
		z, err := s.Connz(&server.ConnzOptions{Subscriptions: true, Limit: math.MaxInt32})
		if err != nil {
			return nil
		}
		byID := make(map[uint64][]string, len(z.Conns))
		for _, c := range z.Conns {
			byID[c.Cid] = c.Subs
		}
		return byID
	})}
}

// needsFilter reports whether a client with the permissions p may have a subscription that overlaps
// with a denied subject.
//
// A client can subscribe just after the subscriptions were listed. For the operator's deny rules,
// which hide keys, it therefore counts what the client may subscribe to. That would be too coarse
// for the reserved subjects, because it would include every user without an allow list. Such a user
// can receive all values anyway.
func (r *recheck) needsFilter(id uint64, p *server.SubjectPermission) bool {
	possible := []string{">"}
	if len(p.Allow) > 0 {
		possible = nil
	}
	for _, entry := range p.Allow {
		subject, _, _ := strings.Cut(entry, " ")
		if subject == "*" || strings.HasSuffix(subject, ".*") { // also admits a subscription that ends with >
			subject = strings.TrimSuffix(subject, "*") + ">"
		}
		possible = append(possible, subject)
	}
	possible = slices.DeleteFunc(possible, func(subject string) bool { // the server rejects these outright
		return slices.ContainsFunc(p.Deny, func(denied string) bool {
			return !strings.Contains(denied, " ") && server.SubjectMatchesFilter(subject, denied)
		})
	})
	own := slices.DeleteFunc(slices.Clone(p.Deny), func(denied string) bool { return slices.Contains(r.reserved, denied) })
	if overlap(possible, own) {
		return true
	}
	return overlap(possible, r.reserved) && (r.subscriptions() == nil || overlap(r.subscriptions()[id], r.reserved))
}

// overlap reports whether a message can match both one of the subjects and an entry of a deny list,
// in any queue group.
func overlap(subjects, deny []string) bool {
	return slices.ContainsFunc(deny, func(entry string) bool {
		denied, _, _ := strings.Cut(entry, " ")
		return slices.ContainsFunc(subjects, func(subject string) bool { return server.SubjectsCollide(subject, denied) })
	})
}
