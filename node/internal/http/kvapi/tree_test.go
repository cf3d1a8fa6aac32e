package kvapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// machine is a fake that supports only the tree of keys.
type machine struct {
	fake
	state fsm.FSM
	last  uint64
}

func (m *machine) MaxBody() int { return 1 << 20 }

func (m *machine) Outline(context.Context, Consistency) (fsm.Outline, error) {
	return m.state.Outline(), nil
}

// set sets keys, which are also their values.
func (m *machine) set(t testing.TB, keys ...string) {
	t.Helper()
	if m.last == 0 {
		m.apply(t, fsm.Command{Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: "5f0c2a91", MaxValueBytes: 1 << 20}})
	}
	for batch := range slices.Chunk(keys, fsm.MaxBatch) {
		c := fsm.Command{Op: fsm.CommandBatch}
		for _, key := range batch {
			c.Batch = append(c.Batch, fsm.Command{Op: fsm.CommandPut, Key: key, Value: []byte(key)})
		}
		m.apply(t, c)
	}
}

func (m *machine) apply(t testing.TB, c fsm.Command) {
	t.Helper()
	m.last++
	r := m.state.Apply(&raft.Log{Index: m.last, Type: raft.LogCommand, Data: c.Append(nil), AppendedAt: time.Unix(int64(m.last), 0)})
	if err := r.(fsm.Result).Err; err != nil {
		t.Fatal(err)
	}
}

// browse returns the response to a request for the tree, with names for its entries: a key, or a
// pattern with its number of keys.
func browse(t testing.TB, h http.Handler, query url.Values) (page treePage, names []string) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", TreePath+"?"+query.Encode(), nil))
	if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil || w.Code != http.StatusOK {
		t.Fatalf("%v: status %d, %v: %s", query, w.Code, err, w.Body)
	}
	for _, b := range page.Entries {
		name := b.Key
		if b.Match != "" {
			name = fmt.Sprint(b.Match, " ", b.Keys)
		}
		names = append(names, name)
	}
	return page, names
}

func newTree(t testing.TB) (*machine, http.Handler) {
	m := &machine{}
	return m, New(serving{m}, service.NewPace(), nil, 1, t.Context(), nil)
}

// TestTree: a page lists the direct children of a pattern, with counts. Paging at any size returns
// each entry once.
func TestTree(t *testing.T) {
	m, h := newTree(t)
	m.set(t, "app.color", "app.color.dark", "app.color-x", "app.menu.a", "app.menu.b.c", "app.", "app..x", "a b.<i>", "top", "é.x")
	for _, c := range []struct {
		match string
		keys  int
		want  string
	}{
		{">", 10, "a%20b.> 1, app%2E, app.> 6, top, é.> 1"},
		{"app.>", 6, "app.%2Ex, app.color, app.color-x, app.color.> 1, app.menu.> 2"},
		{"app.menu.>", 2, "app.menu.a, app.menu.b.> 1"},
		{"a%20b.>", 1, "a%20b.<i%3E"},
		{"none.>", 0, ""},
	} {
		for limit := range 6 {
			query := url.Values{"match": {c.match}, "limit": {fmt.Sprint(limit + 1)}}
			var all []string
			for more := true; more; {
				page, names := browse(t, h, query)
				if page.Keys != c.keys || len(names) > limit+1 || page.Revision != m.last {
					t.Fatalf("%v: wrong key count, size or revision in the page %+v", query, page)
				}
				all = append(all, names...)
				query.Set("after", page.Next)
				more = page.Next != ""
			}
			if got := strings.Join(all, ", "); got != c.want {
				t.Errorf("%s in pages of %d lists %s; want %s", c.match, limit+1, got, c.want)
			}
		}
	}
}

// TestTreeOfValues: an entry includes the size of its value, and a preview if the value is text.
func TestTreeOfValues(t *testing.T) {
	m, h := newTree(t)
	for _, c := range []struct{ value, want string }{
		{"", ""},
		{"blue", "blue"},
		{"\x89PNG", ""},
		{strings.Repeat("é", 100), strings.Repeat("é", protocol.PreviewBytes/2)},
		{"x" + strings.Repeat("é", 100), "x" + strings.Repeat("é", protocol.PreviewBytes/2-1)},
		{strings.Repeat("x", 1000), strings.Repeat("x", protocol.PreviewBytes)},
	} {
		m.set(t, "k")
		m.apply(t, fsm.Command{Op: fsm.CommandPut, Key: "k", Value: []byte(c.value)})
		page, _ := browse(t, h, nil)
		if b := page.Entries[0]; b.Preview != c.want || *b.Size != len(c.value) || b.Revision != m.last || b.Time.Unix() != int64(m.last) {
			t.Errorf("%q is shown as %+v", c.value, b)
		}
	}
}

// TestTreeSearch: a search finds keys by a part of their name, in upper or lower case.
func TestTreeSearch(t *testing.T) {
	m, h := newTree(t)
	m.set(t, "app.Color", "app.menu.color", "color", "other", "a b")
	for query, want := range map[string]string{
		"find=COLOR":                             "app.Color, app.menu.color, color",
		"find=color&match=app.>":                 "app.Color, app.menu.color",
		"find=.menu.":                            "app.menu.color",
		"find=color&limit=1&after=app.Color":     "app.menu.color",
		"find=color&after=app.>":                 "color",
		"find=+":                                 "a%20b",
		"find=%25":                               "",
		"find=color&match=app.>&after=app.Color": "app.menu.color",
	} {
		q, err := url.ParseQuery(query)
		if err != nil {
			t.Fatal(err)
		}
		if _, names := browse(t, h, q); strings.Join(names, ", ") != want {
			t.Errorf("%s finds %v; want %s", query, names, want)
		}
	}
}

// TestTreeRejectsBadParameters: a bad parameter is explained.
func TestTreeRejectsBadParameters(t *testing.T) {
	_, h := newTree(t)
	for query, want := range map[string]string{
		"match=app":       `match is \"app\"; use > for all keys`,
		"match=*.>":       `match is \"*.>\"; use > for all keys`,
		"match=":          "match: ",
		"match=a>":        "match: ",
		"after=a..b":      `write \"a.%2Eb\"`,
		"after=*.>":       `after is \"*.>\"`,
		"limit=0":         `limit is \"0\"; use a number from 1 to 1000`,
		"limit=1001":      "use a number",
		"stale=maybe":     "stale is",
		"under=app":       "unknown parameter",
		"limit=1&limit=2": "appears twice",
		"find=" + long:    "no key is longer than 1024",
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", TreePath+"?"+query, nil))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%.40s: status %d, %s; want %s", query, w.Code, w.Body, want)
		}
	}
}

var long = strings.Repeat("x", 1025)

// TestTreeOfAMillionKeys checks that a page does not visit every key under its prefix, and that a
// search stops early and reaches the end when it is continued. The short test uses a fifth of the
// keys.
func TestTreeOfAMillionKeys(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	tree := func(all int) (*machine, http.Handler) {
		m, h := newTree(t)
		keys := make([]string, all)
		for i := range keys {
			keys[i] = fmt.Sprintf("region-%d.service-%02d.key-%03d", i/(all/10), i%(all/10)/(all/1000), i%(all/1000))
		}
		m.set(t, keys...)
		return m, h
	}
	// The fastest of many requests does not depend on the host's load.
	fastest := func(h http.Handler, match string, keys int) time.Duration {
		best := time.Hour
		for range 100 {
			begun := time.Now()
			page, _ := browse(t, h, url.Values{"match": {match}, "limit": {"1"}})
			best = min(best, time.Since(begun))
			if page.Keys != keys {
				t.Fatalf("%s has %d keys, want %d", match, page.Keys, keys)
			}
		}
		return best
	}
	const few = 1000
	all := longtest.Pick(200_000, 1_000_000)
	_, small := tree(few)
	_, h := tree(all)
	for match, part := range map[string]int{">": 1, "region-7.>": 10, "region-7.service-50.>": 1000} {
		if one, other := fastest(small, match, few/part), fastest(h, match, all/part); other > 10*one {
			t.Errorf("a page of %s takes %v with %d keys and %v with %d; want at most ten times as long", match, one, few, other, all)
		}
	}

	if page, _ := browse(t, h, url.Values{"find": {"nothing"}}); page.Next == "" {
		t.Errorf("one request searched all %d keys", all)
	}
	none := url.Values{"find": {"nothing"}}
	for more := true; more; {
		page, names := browse(t, h, none)
		if len(names) != 0 {
			t.Fatalf("found %v, want nothing", names)
		}
		none.Set("after", page.Next)
		more = page.Next != ""
	}
}
