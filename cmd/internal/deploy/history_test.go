package deploy_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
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

// keys returns what [pipeline.wantKeys] expects after a deploy.
func (r repository) keys() string {
	var all []string
	for file, entries := range r {
		for _, e := range entries {
			all = append(all, fmt.Sprintf("app.%s.%s %s", strings.ReplaceAll(file, "/", "."), e.name, e.value))
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestOrdinaryPipelineMeetsNoRefusal(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	p, random := pipeline{keystest.Open(t, "-s", n.NATSURL()), n}, rand.New(rand.NewPCG(1, 2))
	clitest.Put(t, n, "status.jobs.1", `{"state": "ok", "digests": {}}`)
	deploy := func(code int, r repository, flags ...string) string {
		t.Helper()
		return p.Run(code, append([]string{"deploy", r.write(t), "--prefix=app", "--rollout=status"}, flags...)...)
	}
	live := repository{"base": {{"a", "1"}, {"b", "1"}}}
	deploy(cli.OK, live)
	commits := []repository{live}
	for id := 0; len(commits) <= 200; id += 4 {
		next := live.commit(random, id).commit(random, id+1)
		if next.keys() == live.keys() {
			deploy(cli.OK, next)
			live = next
			continue
		}
		switch random.IntN(10) {
		case 0: // a missing consumer causes a rollback, also of the rerun
			for range 1 + random.IntN(2) {
				deploy(cli.Behind, next, "--expect=2", "--wait=1ms")
				p.wantKeys(live.keys())
			}
			next = next.commit(random, id+2)
		case 1: // a revert, and then a fix of one of the reverted keys
			file := slices.Sorted(maps.Keys(next))[0]
			next[file][0].value = "typo"
			p.Undo(deploy(cli.OK, next))
			p.wantKeys(live.keys())
			deploy(cli.Conflict, next) // the only stop: a rerun would undo the revert
			next[file][0].value = fmt.Sprint("fix", id)
		case 2: // the pipeline of an earlier commit
			next = commits[random.IntN(len(commits))]
		case 3:
			deploy(cli.OK, next)
		}
		deploy(cli.OK, next)
		p.wantKeys(next.keys())
		live, commits = next, append(commits, next)
	}
}
