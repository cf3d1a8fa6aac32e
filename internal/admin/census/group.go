package census

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// ScreenRows is how many rows of a table fit on a screen.
const ScreenRows = 20

const (
	outlierFactor = 4 // times the median of its program
	maxOutliers   = 5 // per program, so that one program cannot fill the screen
)

// load holds the measures by which a client can stand out.
type load [7]float64

func (c *Client) load() load {
	return load{float64(c.Connections), float64(c.Watches), c.Requests, c.BytesIn, c.BytesOut, float64(c.WaitingBytes), float64(c.WaitingChanges)}
}

// negligible is added to every baseline, so that a trickle in an idle cluster does not stand out.
var negligible = (&Client{Connections: 10, Watches: 10, Requests: 5, BytesIn: 100e3, BytesOut: 100e3, WaitingBytes: 100e3, WaitingChanges: 100}).load()

// relativeTo returns the largest ratio between one of the client's measures and its baseline.
func (c *Client) relativeTo(baseline load) (largest float64) {
	for i, measure := range c.load() {
		largest = max(largest, measure/(baseline[i]+negligible[i]))
	}
	return largest
}

func sortRelativeTo(clients []*Client, baseline load) {
	slices.SortFunc(clients, func(a, b *Client) int {
		return cmp.Or(cmp.Compare(b.relativeTo(baseline), a.relativeTo(baseline)),
			strings.Compare(a.Name, b.Name), strings.Compare(a.Address, b.Address), strings.Compare(a.Node, b.Node))
	})
}

// Rank sorts clients by their largest share of any measure, so that a poller and a leak both come
// first.
func Rank(clients []*Client) {
	var total load
	for _, c := range clients {
		for i, measure := range c.load() {
			total[i] += measure
		}
	}
	sortRelativeTo(clients, total)
}

// Group replaces the clients of each program with their sum, unless all fit on a screen. Outliers
// keep their own rows.
func Group(clients []*Client) []*Client {
	if len(clients) <= ScreenRows {
		return clients
	}
	programs := make(map[Identity][]*Client)
	for _, c := range clients {
		program := Identity{Via: c.Via, User: withoutInstance(c.User), Name: withoutInstance(c.Name), Library: c.Library}
		programs[program] = append(programs[program], c)
	}
	var rows []*Client
	for program, members := range programs {
		limit := outlierLimit(members)
		sortRelativeTo(members, limit)
		outliers := 0
		for outliers < min(maxOutliers, len(members)-1) && members[outliers].relativeTo(limit) > 1 {
			outliers++
		}
		rows = append(rows, members[:outliers]...)
		rows = append(rows, sum(program, members[outliers:]))
	}
	return rows
}

var (
	hostInName   = regexp.MustCompile(`( on |@)\S+`)                    // api on web-1 (0.15.0), ann@web-1
	numberInName = regexp.MustCompile(`([-_: ])[[:alnum:]]*\d\S*|\d+$`) // api-7d9f8c-xkzpq, worker17
)

// withoutInstance replaces the part of a name that differs between the instances of a program with
// *.
func withoutInstance(name string) string {
	if program := hostInName.ReplaceAllString(name, "$1*"); program != name {
		return program
	}
	return numberInName.ReplaceAllString(name, "$1*")
}

func outlierLimit(members []*Client) (limit load) {
	measures := make([]float64, len(members))
	for i := range limit {
		for j, c := range members {
			measures[j] = c.load()[i]
		}
		slices.Sort(measures)
		limit[i] = outlierFactor * measures[(len(measures)-1)/2]
	}
	return limit
}

// sum adds up clients of a program. The result keeps the parts of their identity on which they
// agree.
func sum(program Identity, members []*Client) *Client {
	group := &Client{Node: members[0].Node, Identity: members[0].Identity}
	generalize := func(field *string, value, general string) {
		if *field != value {
			*field = general
		}
	}
	hosts := make(map[Identity]bool) // behind a proxy, only their names differ
	for _, c := range members {
		hosts[c.Identity] = true
		generalize(&group.Node, c.Node, "*")
		generalize(&group.Address, c.Address, "*")
		generalize(&group.User, c.User, program.User)
		generalize(&group.Name, c.Name, program.Name)
		group.Connections += c.Connections
		group.Requests += c.Requests
		group.BytesIn += c.BytesIn
		group.BytesOut += c.BytesOut
		group.WaitingBytes += c.WaitingBytes
		group.WaitingChanges += c.WaitingChanges
		group.Watches += c.Watches
		group.Patterns = append(group.Patterns, c.Patterns...)
	}
	group.Hosts, group.Patterns = len(hosts), mostFrequent(group.Patterns)
	return group
}
