package kvapi

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/rights"
)

const (
	mostBranches    = 1000   // limit for the entries of a response
	defaultBranches = 100    // entries of a response without the parameter limit
	searchKeys      = 50_000 // keys that one request searches, in a single turn; the client continues with another request
	previewBytes    = 160    // bytes of a value that the tree shows
)

// treePage is the response for a part of the tree of keys.
type treePage struct {
	Revision uint64   `json:"revision"`
	Keys     int      `json:"keys"` // number of keys that the parameter match matches
	Entries  []branch `json:"entries"`
	Next     string   `json:"next,omitempty"` // the parameter after for the next page, if there may be one
}

// branch is either a key or all keys that a pattern such as app.> matches.
type branch struct {
	Match string `json:"match,omitempty"`
	Keys  int    `json:"keys,omitempty"` // number of keys that match

	Key      string    `json:"key,omitempty"`
	Revision uint64    `json:"revision,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	Size     *int      `json:"size,omitempty"`    // bytes of the value
	Preview  string    `json:"preview,omitempty"` // the beginning of the value, if it is text
}

// treeQuery is what a client wants to see of the tree.
type treeQuery struct {
	prefix string // of the keys; empty for all
	start  string // lowest key
	find   string // part of the keys in lower case; empty for the branches below prefix
	limit  int
	stale  bool
}

func treeQueryOf(r *http.Request) (t treeQuery, err error) {
	q, err := only(r, "match", "find", "after", "limit", "stale")
	if err != nil {
		return t, err
	}
	if t.prefix, err = prefixOf(q, "match"); err != nil {
		return t, err
	}
	if t.start, err = startOf(q); err != nil {
		return t, err
	}
	if t.find = strings.ToLower(q.Get("find")); len(t.find) > fanout.MaxKeyBytes {
		return t, bad("find is %d bytes, but no key is longer than %d", len(t.find), fanout.MaxKeyBytes)
	}
	t.limit = defaultBranches
	if q.Has("limit") {
		if t.limit, err = strconv.Atoi(q.Get("limit")); err != nil || t.limit < 1 || t.limit > mostBranches {
			return t, bad("limit is %.40q; use a number from 1 to %d", q.Get("limit"), mostBranches)
		}
	}
	t.stale, err = flagOf(q, "stale")
	return t, err
}

// prefixOf returns the prefix of the keys that a parameter such as app.> matches.
func prefixOf(q url.Values, name string) (string, error) {
	pattern := q.Get(name)
	if pattern == "" && !q.Has(name) {
		return "", nil
	}
	filter, err := fanout.PatternFilter(pattern)
	if err != nil {
		return "", bad("%s: %v", name, err)
	}
	if _, one := filter.Key(); one || strings.Contains(pattern, "*") {
		return "", bad("%s is %.100q; use > for all keys, or a prefix followed by >, as in app.>", name, pattern)
	}
	return filter.Prefix(), nil
}

// startOf returns the lowest key that may follow the parameter after, which is a key or, as in an entry, a
// pattern.
func startOf(q url.Values) (string, error) {
	after := q.Get("after")
	if after == "" {
		return "", nil
	}
	if strings.HasSuffix(after, ".>") {
		prefix, err := prefixOf(q, "after")
		if err != nil {
			return "", err
		}
		return fsm.Branch{Prefix: prefix}.End(), nil
	}
	key, err := fanout.ParseSubjectForm(after)
	if err != nil {
		return "", bad("after: %v", err)
	}
	return fsm.Branch{Entry: fsm.Entry{Key: key}}.End(), nil
}

// tree responds with a page of the keys as a tree, or of those whose name has a text.
func (h *Handler) tree(w http.ResponseWriter, r *http.Request) {
	q, err := treeQueryOf(r)
	var listed []string // the scopes that the user may see; nil: everything
	if err == nil {
		user, match := rights.Of(r.Context()), cmp.Or(r.URL.Query().Get("match"), ">")
		if err = user.List(match, q.stale); err != nil {
			listed = user.Listed(match, q.stale)
		}
	}
	if err != nil && listed == nil {
		h.refuse(w, err)
		return
	}
	var all fsm.Outline
	h.onLeader(w, r, nil, "", func(ctx context.Context) (err error) {
		all, err = h.store.Outline(ctx, q.stale)
		return err
	}, func() { h.answerPaced(w, r, func() any { return pageOf(all, q, listed) }) })
}

// pageOf returns the page that a query asks for. If scopes is not nil, the page shows only the keys in them.
func pageOf(all fsm.Outline, q treeQuery, scopes []string) treePage {
	page := treePage{Revision: all.Revision, Keys: all.Len(q.prefix), Entries: []branch{}}
	entries := all.Entries(q.prefix, q.start)
	if scopes != nil {
		entries, page.Keys = entriesIn(all, scopes, q.start), countIn(all, scopes)
	}
	switch {
	case q.find != "":
		page.search(entries, q)
	case scopes != nil:
		page.browseOnly(all, q, scopes)
	default:
		page.browse(all, q)
	}
	return page
}

// browse adds what is directly below the prefix.
func (p *treePage) browse(all fsm.Outline, q treeQuery) {
	for b := range all.Branches(q.prefix, q.start) {
		if len(p.Entries) == q.limit {
			last := p.Entries[q.limit-1]
			p.Next = last.Key + last.Match // one of them is empty
			return
		}
		if b.Prefix == "" {
			p.Entries = append(p.Entries, branchOf(&b.Entry))
			continue
		}
		p.Entries = append(p.Entries, branch{Match: patternOf(b.Prefix), Keys: b.Keys})
	}
}

// search adds the keys that contain the text, among the next searchKeys entries.
func (p *treePage) search(entries iter.Seq[*fsm.Entry], q treeQuery) {
	seen := 0
	for e := range entries {
		if strings.Contains(strings.ToLower(e.Key), q.find) {
			p.Entries = append(p.Entries, branchOf(e))
		}
		if seen++; len(p.Entries) == q.limit || seen == searchKeys {
			p.Next = fanout.SubjectForm(e.Key)
			return
		}
	}
}

func branchOf(e *fsm.Entry) branch {
	size := len(e.Value)
	return branch{Key: fanout.SubjectForm(e.Key), Revision: e.Revision, Time: e.Time, Size: &size, Preview: previewOf(e.Value)}
}

// patternOf returns the pattern that matches the keys with a prefix of whole tokens.
func patternOf(prefix string) string {
	// Without a token after it, the dot at the end would be escaped.
	return strings.TrimSuffix(fanout.SubjectForm(prefix+"x"), "x") + ">"
}

// previewOf returns the beginning of a value, or "" if that is not text.
func previewOf(value []byte) string {
	if len(value) > previewBytes {
		value = value[:previewBytes]
		for range utf8.UTFMax - 1 { // drop a character that is cut in two
			if r, size := utf8.DecodeLastRune(value); r == utf8.RuneError && size == 1 {
				value = value[:len(value)-1]
			}
		}
	}
	if !utf8.Valid(value) {
		return ""
	}
	return string(value)
}
