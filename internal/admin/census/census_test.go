package census

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestClaimsArePrintableAndShort(t *testing.T) {
	claim := "a\x1b[2J\n\t\u202e\xff" + strings.Repeat("é", 1000)
	tally := Tally{}
	tally.Of(Identity{User: claim, Name: claim, Library: claim}).Watch(claim, 1)
	c := tally.Finish("n1", time.Second)[0]
	for _, got := range []string{c.User, c.Name, c.Library, c.Patterns[0].Match} {
		if !strings.HasPrefix(got, "a?[2J???é") || !strings.HasSuffix(got, "é…") || len(got) > 128 {
			t.Errorf("the claim became %q", got)
		}
	}
}

func TestClientKeepsItsMostFrequentPatterns(t *testing.T) {
	tally := Tally{}
	c := tally.Of(Identity{})
	for i := range 100 {
		c.Watch(fmt.Sprintf("k%02d", i), 2)
		c.Watch("leak.>", 1)
	}
	c.Requests = 10
	tally.Finish("n1", 2*time.Second)
	if got, want := fmt.Sprint(c.Requests, c.Watches, c.Patterns), "5 300 [{leak.> 100} {k00 2} {k01 2} {k02 2}]"; got != want {
		t.Errorf("got %s; want %s", got, want)
	}
}

func fleet(format string, size int) (clients []*Client) {
	for i := range size {
		c := &Client{Node: fmt.Sprint("n", i%3), Identity: Identity{Name: fmt.Sprintf(format, i)}, Connections: 1}
		c.Watch("app.>", 1)
		clients = append(clients, c)
	}
	return clients
}

// TestFleetIsGroupedAndOutliersKeepTheirRows: an outlier is compared with its program, so a large
// fleet does not hide it.
func TestFleetIsGroupedAndOutliersKeepTheirRows(t *testing.T) {
	clients := slices.Concat(fleet("api on web-%d (0.15.0)", 9000), fleet("api on web-%d (0.16.0)", 400), fleet("cart-7d9f8c-x%d", 300),
		fleet("root@box%d", 200), fleet("worker%d", 100), fleet("s3-sync on db-%d", 1))
	clients[17].Watch("flags.>", 50)
	clients[18].Requests = 500
	clients[19].Requests = 1
	rows := Group(clients)
	Rank(rows)
	var got []string
	for _, c := range rows {
		got = append(got, fmt.Sprintf("%s %s %d %d %v", c.Node, c.Name, c.Hosts, c.Connections, c.Patterns))
	}
	want := []string{
		"n0 api on web-18 (0.15.0) 0 1 [{app.> 1}]",
		"* api on * (0.15.0) 8998 8998 [{app.> 8998}]",
		"* api on * (0.16.0) 400 400 [{app.> 400}]",
		"* cart-* 300 300 [{app.> 300}]",
		"* root@* 200 200 [{app.> 200}]",
		"* worker* 100 100 [{app.> 100}]",
		"n2 api on web-17 (0.15.0) 0 1 [{app.> 1} {flags.> 50}]",
		"n0 s3-sync on db-0 1 1 [{app.> 1}]",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the rows are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestOneProgramCannotFillTheScreen(t *testing.T) {
	clients := fleet("api on web-%d", 1000)
	for _, c := range clients[:100] {
		c.Requests = 1000
	}
	if rows := Group(clients); len(rows) != maxOutliers+1 {
		t.Errorf("%d rows; want %d", len(rows), maxOutliers+1)
	}
}

func TestClientsThatFitAreNotGrouped(t *testing.T) {
	if rows := Group(fleet("api on web-%d", ScreenRows)); len(rows) != ScreenRows {
		t.Errorf("%d rows; want %d", len(rows), ScreenRows)
	}
}
