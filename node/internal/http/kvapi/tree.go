package kvapi

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/http/usage"
)

const (
	maxBranches     = 1000   // per response
	defaultBranches = 100    // per response, without the limit parameter
	searchKeys      = 50_000 // keys that one request searches, in a single turn; the client continues with another request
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
	Preview  string    `json:"preview,omitempty"` // the start of the value, if it is text
}

// treeQuery holds the parameters of a request for the tree.
type treeQuery struct {
	prefix string // of the keys; empty for all
	start  string // lowest key
	find   string // substring to search for, in lower case; empty to browse
	limit  int
	stale  bool
}

func treeQueryOf(r *http.Request) (t treeQuery, err error) {
	q, err := parseQuery(r, "match", "find", "after", "limit", "stale")
	if err != nil {
		return t, err
	}
	if t.prefix, err = prefixOf(q, "match"); err != nil {
		return t, err
	}
	if t.start, err = startOf(q); err != nil {
		return t, err
	}
	t.find = strings.ToLower(q.Get("find"))
	if len(t.find) > fanout.MaxKeyBytes {
		return t, badRequestf("find is %d bytes, but no key is longer than %d", len(t.find), fanout.MaxKeyBytes)
	}
	t.limit = defaultBranches
	if q.Has("limit") {
		if t.limit, err = strconv.Atoi(q.Get("limit")); err != nil || t.limit < 1 || t.limit > maxBranches {
			return t, badRequestf("limit is %.40q; use a number from 1 to %d", q.Get("limit"), maxBranches)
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
		return "", badRequestf("%s: %v", name, err)
	}
	if _, one := filter.Key(); one || strings.Contains(pattern, "*") {
		return "", badRequestf("%s is %.100q; use > for all keys, or a prefix followed by >, as in app.>", name, pattern)
	}
	return filter.Prefix(), nil
}

// startOf returns the lowest key that may follow the parameter after, which is a key or, as in an
// entry, a pattern.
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
		return "", badRequestf("after: %v", err)
	}
	return fsm.Branch{Entry: fsm.Entry{Key: key}}.End(), nil
}

// tree responds with a page of the key tree, or of the keys whose names contain a string.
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
		h.reject(w, err)
		return
	}
	var all fsm.Outline
	h.attempt(w, r, nil, "", func(ctx context.Context) (err error) {
		all, err = h.node.Outline(ctx, CaughtUp.unlessStale(q.stale))
		return err
	}, func() { h.respondPaced(w, r, func() any { return pageOf(all, q, listed) }) })
}

// pageOf returns the page that a query asks for. If scopes is not nil, the page shows only the keys
// in them.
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
		page.browseScopes(all, q, scopes)
	default:
		page.browse(all, q)
	}
	return page
}

// browse adds the direct children of the prefix.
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
		p.Entries = append(p.Entries, branch{Match: usage.PatternOf(b.Prefix), Keys: b.Keys})
	}
}

// search adds the keys that contain the text, among the next searchKeys entries.
func (p *treePage) search(entries iter.Seq[*fsm.Entry], q treeQuery) {
	seen := 0
	for e := range entries {
		if strings.Contains(strings.ToLower(e.Key), q.find) {
			p.Entries = append(p.Entries, branchOf(e))
		}
		seen++
		if len(p.Entries) == q.limit || seen == searchKeys {
			p.Next = fanout.SubjectForm(e.Key)
			return
		}
	}
}

func branchOf(e *fsm.Entry) branch {
	size := len(e.Value)
	return branch{Key: fanout.SubjectForm(e.Key), Revision: e.Revision, Time: e.Time, Size: &size, Preview: protocol.Preview(e.Value)}
}

// The rest of this file builds the tree for a user who may list only some scopes. A scope is a key
// and all keys under it. The scopes are in subject form and sorted, and none contains another.

// browseScopes adds the branches directly under the prefix that lead to the scopes, and counts only
// the keys in them. Scopes come from a user's permissions, so they are few, and there is no next
// page.
func (p *treePage) browseScopes(all fsm.Outline, q treeQuery, scopes []string) {
	if q.start != "" {
		return
	}
	depth := strings.Count(usage.PatternOf(q.prefix), ".") + 1
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		tokens, keys := strings.Split(scope, "."), all.Len(key+".")
		switch own := entryOf(all, key); {
		case own == nil:
		case len(tokens) == depth:
			p.Entries = append(p.Entries, branchOf(own))
		default:
			keys++
		}
		match := strings.Join(tokens[:depth], ".") + ".>"
		if last := len(p.Entries) - 1; last >= 0 && p.Entries[last].Match == match {
			p.Entries[last].Keys += keys
		} else if keys > 0 {
			p.Entries = append(p.Entries, branch{Match: match, Keys: keys})
		}
	}
}

// countIn returns the number of keys in the scopes.
func countIn(all fsm.Outline, scopes []string) (keys int) {
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		keys += all.Len(key + ".")
		if entryOf(all, key) != nil {
			keys++
		}
	}
	return keys
}

// entriesIn yields the entries in the scopes in key order, starting at the key start.
func entriesIn(all fsm.Outline, scopes []string, start string) iter.Seq[*fsm.Entry] {
	// A scope is two ranges, with other keys between them: "a" sorts before "a-b", and "a.b" after
	// it.
	var ranges []string
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		ranges = append(ranges, key, key+".")
	}
	slices.Sort(ranges)
	return func(yield func(*fsm.Entry) bool) {
		for _, from := range ranges {
			if !strings.HasSuffix(from, ".") {
				if e := entryOf(all, from); e != nil && from >= start && !yield(e) {
					return
				}
				continue
			}
			for e := range all.Entries(from, start) {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// entryOf returns the entry of a key, or nil.
func entryOf(all fsm.Outline, key string) *fsm.Entry {
	for e := range all.Entries("", key) {
		if e.Key == key {
			return e
		}
		break
	}
	return nil
}
