package deploy_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// repository maps each file, without its extension, to its entries in order.
type repository map[string][]setting

type setting struct{ name, value string }

func (r repository) clone() repository {
	next := make(repository)
	for file, entries := range r {
		next[file] = slices.Clone(entries)
	}
	return next
}

// commit returns the repository after one random edit. id is new for each.
func (r repository) commit(random *rand.Rand, id int) repository {
	next, files := r.clone(), slices.Sorted(maps.Keys(r))
	file, other := files[random.IntN(len(files))], files[random.IntN(len(files))]
	fresh, entries := setting{fmt.Sprint("k", id), fmt.Sprint(random.IntN(3))}, next[file]
	newFile := []string{"", "env/", "env/eu/"}[random.IntN(3)] + fmt.Sprint("f", id)
	switch edit, i := random.IntN(10), random.IntN(len(entries)); {
	case edit < 3: // few values, so that old ones come back
		entries[i].value = fresh.value
	case edit == 3 && len(entries) > 1:
		next[file] = slices.Delete(entries, i, i+1)
	case edit == 4 && len(entries) > 1: // within its file, or to another
		moved := entries[i]
		next[file] = slices.Delete(entries, i, i+1)
		next[other] = slices.Insert(next[other], 0, moved)
	case edit == 5:
		next[newFile] = []setting{fresh}
	case edit == 6 && len(files) > 2:
		delete(next, file)
	case edit == 7:
		next[newFile] = entries
		delete(next, file)
	default:
		next[file] = slices.Insert(entries, i, fresh)
	}
	return next
}

func (r repository) write(t *testing.T) (dir string) {
	var files []string
	for file, entries := range r {
		var text strings.Builder
		for _, e := range entries {
			fmt.Fprintf(&text, "%s: %s\n", e.name, e.value)
		}
		files = append(files, file+".yaml", text.String())
	}
	return clitest.WriteTree(t, files...)
}

// keys returns the values that a deploy stores.
func (r repository) keys() map[string]string {
	all := make(map[string]string)
	for file, entries := range r {
		for _, e := range entries {
			all["app."+strings.ReplaceAll(file, "/", ".")+"."+e.name] = e.value
		}
	}
	return all
}
