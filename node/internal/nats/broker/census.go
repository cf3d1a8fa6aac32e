package broker

import (
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/admin/census"
)

// Sampled is a connection that was open during a sample.
type Sampled struct {
	census.Identity
	Open bool // also at its end
}

// Sample starts to measure the embedded server's clients. finish adds them to a tally, with their
// watches that overlap match. It returns their connections by ID, and whether so many have closed in
// the meantime that the server has forgotten some.
func (b *Broker) Sample(match string) (finish func(census.Tally) (conns map[uint64]Sampled, undercounted bool)) {
	type traffic struct{ messages, in, out int64 }
	began, before := time.Now(), make(map[uint64]traffic)
	for _, c := range listConnections(b, server.ConnzOptions{}) {
		before[c.Cid] = traffic{c.InMsgs, c.InBytes, c.OutBytes}
	}
	return func(t census.Tally) (map[uint64]Sampled, bool) {
		conns, closed := make(map[uint64]Sampled), 0
		var previous uint64
		// Closed connections reveal a script that connects for each request.
		for _, c := range listConnections(b, server.ConnzOptions{State: server.ConnAll, Subscriptions: true, Username: true}) {
			if c.Stop != nil {
				if c.Stop.Before(began) {
					continue
				}
				closed++
			}
			if c.Cid == previous || isOwn(b, c) { // a closing connection can be listed twice
				continue
			}
			previous = c.Cid
			library := strings.TrimSpace(c.Lang + " " + c.Version)
			client := t.Of(census.Identity{Via: "NATS", Address: c.IP, User: b.configuredUser(c.AuthorizedUser), Name: c.Name, Library: library})
			conns[c.Cid] = Sampled{client.Identity, c.Stop == nil}
			if old, seen := before[c.Cid]; seen || !c.Start.Before(began) {
				client.Requests += float64(c.InMsgs - old.messages)
				client.BytesIn += float64(c.InBytes - old.in)
				client.BytesOut += float64(c.OutBytes - old.out)
				if !seen {
					client.Requests++ // the login, so that a reconnect loop stands out
				}
			}
			if c.Stop == nil {
				client.Connections++
				client.WaitingBytes += c.Pending
				b.countWatches(client, c.Subs, match)
			}
		}
		return conns, closed >= maxClosedClients
	}
}

// configuredUser returns name if the config file lists it. nats-server also reports what a failed
// login sent as its user, which can be a password.
func (b *Broker) configuredUser(name string) string {
	auth := b.auth()
	if auth == nil || name == b.public[anonymousUser] {
		return ""
	}
	auth.mu.RLock()
	defer auth.mu.RUnlock()
	if auth.users.byName[name] == nil && auth.users.byNKey[name] == nil {
		return ""
	}
	return name
}

// countWatches counts a connection's subscriptions that overlap match. A watch of a prefix
// subscribes to its events, its bundles or both, so the server's own filter by subject would miss
// it.
func (b *Broker) countWatches(client *census.Client, subjects []string, match string) {
	eventRoot, bundleRoot := b.options.Subjects.Events(""), strings.TrimSuffix(b.options.Subjects.AllBundles(), ">")
	events, bundles := make(map[string]int), make(map[string]int)
	for _, subject := range subjects {
		if rest, ok := strings.CutPrefix(subject, bundleRoot); ok {
			prefix := rest[:strings.LastIndex(rest, ".")+1]
			bundles[eventRoot+prefix+">"]++
		} else {
			events[subject]++
		}
	}
	for subject, n := range bundles {
		events[subject] = max(events[subject], n)
	}
	for subject, n := range events {
		if b.Receives(subject, match) {
			client.Watch(strings.TrimPrefix(subject, eventRoot), n)
		}
	}
}

// Receives reports whether a subscriber of a subject receives changes to some of the keys that
// match a pattern. A bare name includes the keys under it, because that is how operators refer to a
// prefix or a lock.
func (b *Broker) Receives(subject, match string) bool {
	events := b.options.Subjects.Events(match)
	return server.SubjectsCollide(subject, events) || !strings.ContainsAny(match, "*>") && server.SubjectsCollide(subject, events+".>")
}
