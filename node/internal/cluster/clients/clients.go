// Package clients lists who is connected to a cluster, and what they watch. Each member measures
// its own clients on request; see ADR 52.
package clients

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/follow"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/httpapi"
	"github.com/watchcast/watchcast/node/internal/http/kvapi"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/nats/loops"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// ReportPath is where a node reports its own clients, on its Raft port.
const ReportPath = "/v1/census"

const (
	censusSample   = 2 * time.Second
	censusTimeout  = 10 * time.Second // for another member's report, and for each write of a response
	maxCensusBytes = 64 << 20         // of another member's report
	maxCensuses    = 4                // at a time, because each copies all subscriptions

	censusBusy = "it is already listing its clients for several other callers; retry in a few seconds"
)

// Lister serves the listings of one node. Only Web and Sample may be nil.
type Lister struct {
	ID        string
	Subjects  protocol.Subjects
	Consensus *consensus.Participant
	Members   *membership.Members
	Broker    *broker.Broker
	Registry  *fanout.Registry
	FollowHub *follow.Hub
	Loops     *loops.Table
	Machine   *fsm.FSM
	Pace      scan.Pace   // for searches in Machine
	IsBehind  func() bool // its state may lack changes that a loop lacks too
	Web       *httpapi.Server
	Sample    func() // runs instead of the wait between the two readings; for tests

	censuses atomic.Int32 // in progress
}

// censusReport is what one node knows about its own clients.
type censusReport struct {
	ID           string           `json:"id"`
	Cluster      string           `json:"cluster"`
	Clients      []*census.Client `json:"clients"`
	Servers      []string         `json:"servers"`           // the members and the routed NATS servers
	Missing      string           `json:"missing,omitempty"` // why Clients may be incomplete
	Undercounted bool             `json:"undercounted,omitempty"`
	Loops        []census.Loop    `json:"loops,omitempty"`
	ListsLoops   bool             `json:"lists_loops"` // 0.22 knows the loops that it serves, but not those of its own clients
}

// ServeClients responds with the clients of all members, or with those that watch some keys. It
// needs no leader.
func (l *Lister) ServeClients(w http.ResponseWriter, r *http.Request) {
	match, group, err := kvapi.ClientsQuery(r)
	if err != nil {
		errs.WriteJSON(w, http.StatusBadRequest, errs.Body{Code: err.Code.Name(), Text: err.Description})
		return
	}
	l.respondWithCensus(w, func() any {
		listing := l.clusterCensus(r.Context(), match)
		if group {
			listing.Clients = census.Group(listing.Clients)
		}
		census.Rank(listing.Clients)
		if excess := len(listing.Clients) - census.ScreenRows; excess > 0 && group && match == "" { // never omit a key's watchers
			listing.Clients, listing.Omitted = listing.Clients[:census.ScreenRows], excess
		}
		census.RankLoops(listing.Loops)
		if excess := len(listing.Loops) - census.ScreenRows; excess > 0 && group { // Clients still counts their watches
			listing.Loops, listing.OmittedLoops = listing.Loops[:census.ScreenRows], excess
		}
		return listing
	})
}

// ServeReport responds to another member with this node's report.
func (l *Lister) ServeReport(w http.ResponseWriter, r *http.Request) {
	transport.LeaveLimit(r.Context())
	query := r.URL.Query()
	l.respondWithCensus(w, func() any { return l.localCensus(r.Context(), query.Get("match"), query.Has("loops")) })
}

// respondWithCensus responds with the result of take, unless too many are in memory. It does not
// wait for its turn, because two nodes could then wait for each other.
func (l *Lister) respondWithCensus(w http.ResponseWriter, take func() any) {
	defer l.censuses.Add(-1)
	if l.censuses.Add(1) > maxCensuses {
		w.Header().Set("Retry-After", "2")
		errs.WriteJSON(w, http.StatusTooManyRequests, errs.Body{Code: protocol.CodeBusy.Name(), Text: censusBusy})
		return
	}
	result := take()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	_ = jsonline.NewEncoder(stall.NewWriter(w, censusTimeout)).Encode(result) // an error means that the caller has left
}

// clusterCensus combines the reports of all members.
func (l *Lister) clusterCensus(ctx context.Context, match string) census.Listing {
	others := slices.DeleteFunc(slices.Clone(l.Consensus.Servers()), func(s raft.Server) bool { return string(s.ID) == l.ID })
	reports := make([]censusReport, 1+len(others))
	var wg sync.WaitGroup
	for i, s := range others {
		wg.Go(func() { reports[1+i] = l.remoteCensus(ctx, s, match) })
	}
	reports[0] = l.localCensus(ctx, match, true)
	wg.Wait()

	listing := census.Listing{Clients: []*census.Client{}}
	for i := 0; i < len(reports); i++ { // the loop adds the servers that were not queried
		report := reports[i]
		listing.Clients = append(listing.Clients, report.Clients...)
		listing.Loops = append(listing.Loops, report.Loops...)
		if report.Missing != "" {
			listing.Missing = append(listing.Missing, census.Missing{Node: report.ID, Reason: report.Missing})
		}
		if report.Undercounted {
			listing.Undercounted = append(listing.Undercounted, report.ID)
		}
		for _, id := range report.Servers {
			if !slices.ContainsFunc(reports, func(r censusReport) bool { return r.ID == id }) {
				reports = append(reports, censusReport{ID: id, Missing: "it receives events, but " + l.ID + " does not list it as a member"})
			}
		}
	}
	for _, report := range reports {
		if report.Missing == "" && !report.ListsLoops {
			listing.Missing = append(listing.Missing, census.Missing{Node: report.ID, Reason: "its release cannot list the follow loops of its clients; upgrade it"})
		}
	}
	return listing
}

// remoteCensus requests the report of another member.
func (l *Lister) remoteCensus(ctx context.Context, s raft.Server, match string) censusReport {
	missing := func(reason string) censusReport { return censusReport{ID: string(s.ID), Missing: reason} }
	ctx, cancel := context.WithTimeout(ctx, censusTimeout)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, ReportPath+"?loops&match="+url.QueryEscape(match), nil) // the URL is valid
	response, err := l.Consensus.Peers.Forward(request, string(s.Address))
	if err != nil {
		return missing(fmt.Sprintf("no response from %s", s.Address))
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusTooManyRequests {
		return missing(censusBusy)
	}
	var report censusReport
	err = json.NewDecoder(io.LimitReader(response.Body, maxCensusBytes)).Decode(&report)
	if err != nil || report.ID != string(s.ID) || report.Cluster != l.Members.ClusterID() {
		return missing(fmt.Sprintf("an incomplete or unexpected response from %s", s.Address))
	}
	return report
}

// localCensus measures this node's clients. Unless match is empty, it returns only those that watch
// some of its keys. Unless the caller lists loops, it cannot tell that some are missing, so the report
// also counts those whose requests wait at this node, as it does with external NATS.
func (l *Lister) localCensus(ctx context.Context, match string, callerListsLoops bool) censusReport {
	wait := l.Sample
	if wait == nil {
		wait = func() { timing.Sleep(ctx, censusSample) }
	}
	tally, pattern, began := census.Tally{}, cmp.Or(match, ">"), time.Now()
	finishNATS := l.Broker.Sample(pattern)
	if l.Web != nil {
		l.Web.Sample(tally, wait)
	} else {
		wait()
	}
	sample := time.Since(began)
	followLoops, hasAllLoops := l.Loops.List(time.Now()) // first, so that the sample includes their connections
	conns, undercounted := finishNATS(tally)
	report := censusReport{ID: l.ID, Cluster: l.Members.ClusterID(), Undercounted: undercounted, ListsLoops: true}
	l.countWatchers(tally, pattern, !callerListsLoops || l.Broker.Server() == nil)
	report.Loops = l.withLags(ctx, l.countLoops(tally, pattern, followLoops, conns, began))
	report.Clients = slices.DeleteFunc(tally.Finish(l.ID, sample), func(c *census.Client) bool { return match != "" && c.Watches == 0 })
	report.Servers = slices.AppendSeq(l.Members.IDs(), maps.Keys(l.Broker.Routes()))
	switch {
	case !l.Members.IsMember() || !slices.Contains(l.Members.IDs(), l.ID):
		report.Missing = "it is not a member of a cluster, so it may not know the other nodes; use a member"
	case l.Broker.Server() == nil:
		report.Missing = "it uses external NATS, whose clients only those servers can list"
	case !hasAllLoops:
		report.Missing = "it could not record all follow loops of the last ten minutes; spread them over more connections or nodes"
	}
	return report
}

// countWatchers adds the HTTP and in-process watchers that overlap match, and optionally the waiting
// follow requests. The registry cannot tell its watchers apart, so the in-process ones are those that
// nobody else accounts for.
func (l *Lister) countWatchers(tally census.Tally, match string, withRequests bool) {
	type watchers struct{ count, pending int }
	add := func(id census.Identity, patterns string, w watchers) {
		for pattern := range strings.SplitSeq(patterns, " ") { // each counts as a watch, as over NATS
			if w.count > 0 && l.Broker.Receives(l.Subjects.Events(pattern), match) {
				client := tally.Of(id)
				client.Watch(fanout.EscapeBlanks(pattern), w.count)
				client.WaitingChanges += max(0, w.pending)
				w.pending = 0 // the patterns share one buffer
			}
		}
	}
	inProcess := make(map[string]watchers)
	for _, w := range l.Registry.Slowest(math.MaxInt) {
		pattern := watchedPattern(w)
		inProcess[pattern] = watchers{inProcess[pattern].count + 1, inProcess[pattern].pending + int(w.Pending)}
	}
	if l.Web != nil {
		l.Web.VisitWatches(func(id census.Identity, watcher *fanout.Watcher) {
			w := watcher.Stats()
			pattern := watchedPattern(w)
			add(id, pattern, watchers{1, int(w.Pending)})
			inProcess[pattern] = watchers{inProcess[pattern].count - 1, inProcess[pattern].pending - int(w.Pending)}
		})
	}
	for _, watcher := range l.FollowHub.Watchers() {
		pattern := watchedPattern(watcher.Stats())
		if withRequests {
			add(unattributed, pattern, watchers{count: 1})
		}
		inProcess[pattern] = watchers{inProcess[pattern].count - 1, inProcess[pattern].pending}
	}
	for pattern, w := range inProcess {
		add(census.Identity{Via: "in-process"}, pattern, w)
	}
}

func watchedPattern(w fanout.WatcherStats) string {
	if w.Pattern {
		return w.Filter
	}
	return fanout.SubjectForm(w.Filter)
}
