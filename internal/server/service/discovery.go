package service

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/fanout"
)

// directory describes a service to "nats micro". Package micro supplies only the formats, because
// its own handlers reply on any subject that a request names; see [responder.mayReply].
type directory struct {
	identity    micro.ServiceIdentity
	description string
	started     time.Time

	mu        sync.Mutex
	endpoints []*micro.EndpointStats
	bySub     map[*nats.Subscription]*micro.EndpointStats
}

// semanticVersion matches what the discovery protocol requires of a version.
var semanticVersion = regexp.MustCompile(`^\d+\.\d+\.\d+([-+][0-9A-Za-z.+-]+)?$`)

// announce replies to the discovery requests for a service. Call it before adding endpoints.
func (r *responder) announce(name, description string) error {
	if !semanticVersion.MatchString(r.version) {
		return fmt.Errorf("%w: the version is %q; use a semantic version such as 1.2.3", fanout.ErrBadOption, r.version)
	}
	d := &directory{
		identity:    micro.ServiceIdentity{Name: name, ID: nuid.Next(), Version: r.version, Metadata: r.metadata},
		description: description,
		started:     time.Now().UTC(),
		bySub:       make(map[*nats.Subscription]*micro.EndpointStats),
	}
	if r.metadata == nil {
		d.identity.Metadata = map[string]string{}
	}
	r.directory = d
	for verb, reply := range map[micro.Verb]func() any{micro.PingVerb: d.ping, micro.InfoVerb: d.info, micro.StatsVerb: d.stats} {
		all := micro.APIPrefix + "." + verb.String()
		for _, subject := range []string{all, all + "." + name, all + "." + name + "." + d.identity.ID} {
			_, err := r.listen(subject, "", func(m *nats.Msg) {
				data, _ := json.Marshal(reply()) // strings and numbers always encode
				r.send(callerOf(m), nil, data)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// endpoint subscribes to the requests of an endpoint, and keeps its statistics. In a queue group,
// one member gets each request.
func (r *responder) endpoint(name, subject string, handle nats.MsgHandler) error {
	d, stats := r.directory, &micro.EndpointStats{Name: name, Subject: subject, QueueGroup: r.group}
	d.mu.Lock() // until the subscription is in bySub
	defer d.mu.Unlock()
	sub, err := r.listen(subject, r.group, func(m *nats.Msg) {
		began := time.Now()
		d.mu.Lock()
		stats.NumRequests++
		d.mu.Unlock()
		handle(m)
		took := time.Since(began)
		d.mu.Lock()
		stats.ProcessingTime += took
		d.mu.Unlock()
	})
	if err != nil {
		return err
	}
	d.endpoints, d.bySub[sub] = append(d.endpoints, stats), stats
	// The limit in bytes counts only payloads, so many small requests could exhaust the memory.
	requests := min(r.memory/memoryPerRequest, nats.DefaultSubPendingMsgsLimit)
	return sub.SetPendingLimits(int(requests), int(SubscriptionBytes(r.memory)))
}

const memoryPerRequest = 2 << 10

// SubscriptionBytes limits the requests that wait for an endpoint's handler, in a process with this
// much memory. Further ones are dropped without a reply, so it allows as many bytes as the embedded
// NATS server queues, if they fit. The default of 64 MiB can lose a part of 100 simultaneous large puts.
func SubscriptionBytes(memory int64) int64 {
	return min(max(memory/4, nats.DefaultSubPendingBytesLimit), 128<<20)
}

// countError adds an error reply to the statistics of the endpoint with that subscription.
func (d *directory) countError(sub *nats.Subscription, text string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if stats := d.bySub[sub]; stats != nil {
		stats.NumErrors++
		stats.LastError = text
	}
}

func (d *directory) ping() any {
	return micro.Ping{ServiceIdentity: d.identity, Type: micro.PingResponseType}
}

func (d *directory) info() any {
	d.mu.Lock()
	defer d.mu.Unlock()
	info := micro.Info{ServiceIdentity: d.identity, Type: micro.InfoResponseType, Description: d.description, Endpoints: []micro.EndpointInfo{}}
	for _, e := range d.endpoints {
		info.Endpoints = append(info.Endpoints, micro.EndpointInfo{Name: e.Name, Subject: e.Subject, QueueGroup: e.QueueGroup})
	}
	return info
}

func (d *directory) stats() any {
	d.mu.Lock()
	defer d.mu.Unlock()
	stats := micro.Stats{ServiceIdentity: d.identity, Type: micro.StatsResponseType, Started: d.started, Endpoints: []*micro.EndpointStats{}}
	for _, e := range d.endpoints {
		snapshot := *e
		snapshot.AverageProcessingTime = e.ProcessingTime / time.Duration(cmp.Or(e.NumRequests, 1))
		stats.Endpoints = append(stats.Endpoints, &snapshot)
	}
	return stats
}
