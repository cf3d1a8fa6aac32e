package service

import (
	"slices"

	"github.com/nats-io/nats.go"
)

// The methods in this file give tests in package service_test access to unexported state.

// Hold prevents the service from accepting requests until release is called.
func (s *Service) Hold() (release func()) { s.mu.Lock(); return s.mu.Unlock }

// Hold prevents the replica from accepting requests until release is called.
func (r *Replica) Hold() (release func()) { r.mu.Lock(); return r.mu.Unlock }

// Left reports whether all subscriptions have ended. After that, Stop only waits for the lock
// that Hold has taken.
func (r *responder) Left() bool {
	return !slices.ContainsFunc(r.subs, func(sub *nats.Subscription) bool { return sub.IsValid() && !sub.IsDraining() })
}

// Conn returns the connection.
func (r *responder) Conn() *nats.Conn { return r.conn }

// WaitingReads returns how many reads wait for a proof of leadership.
func (s *Service) WaitingReads() int { return len(s.reads) }

// OpenListings returns how many replies to list and since requests hold a slot.
func (s *Service) OpenListings() int { return s.listings.slots.count() }

// MaxTrials is how many lists may wait for their trials.
const MaxTrials = maxTrials

// Trials returns how many lists wait for their trials.
func (s *Service) Trials() int { return len(s.listings.trials) }

// SmallPace returns the pace of the trials.
func (s *Service) SmallPace() *Pace { return s.pace.small }

// LongScans returns how many replies have released their slots to scan.
func (s *Service) LongScans() int { return len(s.listings.scanning) }

// Occupy takes every turn until release is called.
func (p *Pace) Occupy() (release func()) {
	for range cap(p.turns) {
		<-p.turns
	}
	return func() {
		for range cap(p.turns) {
			p.turns <- 0
		}
	}
}

// Readers returns how many readers wait for a turn or hold one.
func (p *Pace) Readers() int { return int(p.readers.Load()) }

// Reserved returns how many slots and places in queues the reads hold.
func (s *Service) Reserved() int { return s.listings.reservations() + int(s.histories.Load()) }

// Reserved returns how many slots and places in queues the reads hold.
func (r *Replica) Reserved() int { return r.listings.reservations() + len(r.slots) + len(r.queue) }

func (l *listings) reservations() int { return l.slots.count() + len(l.trials) + len(l.scanning) }
