package keyfile

import (
	"cmp"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// InFileOrder returns the entries sorted by rank, one layer after the other, because the ranks of
// different layers are unrelated. Entries without a rank come last, in their given order.
func InFileOrder(entries []Entry) []Entry {
	var ranked []*Entry
	for i := range entries {
		if entries[i].Place().IsRank() {
			ranked = append(ranked, &entries[i])
		}
	}
	if len(ranked) == 0 {
		return entries
	}
	slices.SortFunc(ranked, func(a, b *Entry) int {
		if order := cmp.Or(cmp.Compare(a.FirstLayer, b.FirstLayer), cmp.Compare(a.Place(), b.Place())); order != 0 {
			return order
		}
		return cmp.Compare(a.Key, b.Key)
	})
	sorted := make([]Entry, 0, len(entries))
	for _, e := range ranked {
		sorted = append(sorted, *e)
	}
	for _, e := range entries {
		if !e.Place().IsRank() {
			sorted = append(sorted, e)
		}
	}
	return sorted
}

// moveTablesLast puts the TOML tables among members after the other values, so that they can have
// headers.
func moveTablesLast(members []document.Node) {
	var tables []document.Node
	values := members[:0]
	for _, m := range members {
		if isTOMLTable(m) {
			tables = append(tables, m)
		} else {
			values = append(values, m)
		}
	}
	copy(members[len(values):], tables)
}
