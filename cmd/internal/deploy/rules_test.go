package deploy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// The last deploy left "old" in app.web.k at revision 10, and 14 is the rollback of 13.
func TestFirstRule(t *testing.T) {
	t.Parallel()
	const key, sealed = "app.web.k", typed.SealedPrefix + "AAAA"
	put := func(revision uint64, value string) nats.Version {
		return nats.Version{Kind: nats.VersionPut, Revision: revision, Value: []byte(value)}
	}
	overwrite := func(revision uint64, value string) planner.Change {
		return planner.Change{Operation: nats.Operation{Key: key, Value: []byte("new")}, Exists: true, Old: []byte(value), OldRevision: revision}
	}
	remove, held := overwrite(12, "x"), func(revision uint64) planner.Change {
		c := overwrite(revision, "x")
		c.OldTTL = time.Hour
		return c
	}
	remove.Delete, remove.Value = true, nil
	create, old := planner.Change{Operation: nats.Operation{Key: key, Value: []byte("new")}}, &keyValue{true, "old"}
	type versions = []nats.Version
	for name, c := range map[string]struct {
		change planner.Change
		past   past
		others map[string]record
		want   uint64 // the revision of the conflict
	}{
		"untouched":                     {change: overwrite(10, "old")},
		"a new key":                     {change: create},
		"changed":                       {change: overwrite(12, "x"), past: past{deployed: old, versions: versions{put(12, "x"), put(10, "old")}}, want: 12},
		"changed to the tree's value":   {change: overwrite(12, "new"), past: past{deployed: old}},
		"changed and changed back":      {change: overwrite(12, "old"), past: past{deployed: old}},
		"changed, and then its form":    {change: overwrite(12, "x"), past: past{deployed: old, versions: versions{put(12, "x"), put(11, "x"), put(10, "old")}}, want: 11},
		"created":                       {change: remove, past: past{deployed: &keyValue{}, versions: versions{put(12, "x")}}, want: 12},
		"deleted":                       {change: create, past: past{deployed: old, deleted: 12}, want: 12},
		"expired":                       {change: create, past: past{deployed: old, versions: versions{{Kind: nats.VersionTTL, Revision: 12}, {Kind: nats.VersionDelete, Revision: 11}}}},
		"a TTL":                         {change: held(12), want: 12},
		"a TTL from before the deploy":  {change: held(9), want: 9},
		"a TTL from the tree":           {change: held(10)},
		"rolled back":                   {change: overwrite(14, "old")},
		"rolled back to a foreign one":  {change: overwrite(14, "x"), past: past{deployed: old, versions: versions{put(14, "x"), put(13, "bad"), put(12, "x"), put(10, "old")}}, want: 12},
		"the same, without a history":   {change: overwrite(14, "x"), others: map[string]record{"app": {Revision: 10, RolledBack: []uint64{13, 14}, Restored: map[string]uint64{key: 12}}}, want: 12},
		"written without a history":     {change: overwrite(12, "old"), want: 12},
		"sealed by hand":                {change: overwrite(9, sealed), want: 9},
		"sealed in the tree":            {change: overwrite(9, sealed), others: map[string]record{"app": {Revision: 10, Digests: map[string]string{key: digestOf([]byte(sealed))}}}},
		"deployed to a longer prefix":   {change: overwrite(12, "x"), others: map[string]record{"app.web": {Revision: 12}}},
		"another deploy's key, deleted": {change: remove, others: map[string]record{"app.web": {Revision: 12}}, want: 12},
		"no record":                     {change: overwrite(12, "x"), others: map[string]record{"app": {}}},
	} {
		all := records{root: "app", byPrefix: map[string]record{"app": {Revision: 10, RolledBack: []uint64{13, 14}}}}
		maps.Copy(all.byPrefix, c.others)
		var got uint64
		for _, found := range findConflicts(&planner.Plan{Changes: []planner.Change{c.change}}, all, map[string]past{key: c.past}) {
			got = found.Revision
		}
		if got != c.want {
			t.Errorf("%s: the conflict is at revision %d, want %d", name, got, c.want)
		}
	}
}

// The tree has the keys app.web.k and app.jobs.k.
func TestSecondRule(t *testing.T) {
	t.Parallel()
	const web, jobs = "app.web.>", "app.jobs.>"
	type reports = []rollout.Report
	type patterns = map[string]bool
	report := func(name, pattern string, state rollout.State) rollout.Report {
		return rollout.Report{Key: "status." + name, Name: name, Patterns: []string{pattern}, State: state, Revision: 5}
	}
	current, expired := report("w1", web, rollout.Current), rollout.Report{Key: "status.w2", Name: "w2", State: rollout.Gone, Revision: 7, Expired: true}
	for name, c := range map[string]struct {
		known     *audience
		changes   string
		reports   reports
		expectMet bool
		want      string // the reports that it waits for; the deserted patterns; the gone hosts; the patterns that stay unconfirmed
	}{
		"confirmed":                      {changes: "web", reports: reports{current}, want: "w1;;;"},
		"one of two lags":                {changes: "web", reports: reports{current, report("w2", web, rollout.Lagging)}, want: "w1 w2;;;" + web},
		"one of two starts":              {changes: "web", reports: reports{current, report("w2", web, rollout.Starting)}, want: "w1;;;"},
		"a consumer of other keys lags":  {changes: "web", reports: reports{current, report("j", jobs, rollout.Lagging)}, want: "w1;;;"},
		"and nothing changes":            {reports: reports{current, report("j", jobs, rollout.Lagging)}, want: "j w1;;;"},
		"and has an earlier change":      {known: &audience{Patterns: patterns{jobs: true}}, changes: "web", reports: reports{report("j", jobs, rollout.Lagging)}, want: "j;;;" + jobs},
		"the only consumer has exited":   {changes: "web", reports: reports{report("w1", web, rollout.Gone)}, want: "w1;" + web + ";w1;" + web},
		"its report has expired":         {known: &audience{Patterns: patterns{jobs: false}}, changes: "jobs", reports: reports{current}, want: ";" + jobs + ";;" + jobs},
		"which --expect does not excuse": {known: &audience{Patterns: patterns{jobs: true}}, changes: "web", reports: reports{current}, expectMet: true, want: "w1;" + jobs + ";;" + jobs},
		"but its keys are confirmed":     {known: &audience{Patterns: patterns{jobs: false}}, changes: "web", reports: reports{current}, want: "w1;;;"},
		"or have left the tree":          {known: &audience{Patterns: patterns{"app.old.>": true}}, changes: "web", reports: reports{current}, want: "w1;;;app.old.>"},
		"and a host returns with them":   {known: &audience{Patterns: patterns{"app.old.>": true}}, changes: "web", reports: reports{report("o", "app.old.>", rollout.Lagging)}, want: "o;;;app.old.>"},
		"another host is gone":           {changes: "web", reports: reports{current, expired}, want: "w1;;w2;"},
		"but --expect is met":            {changes: "web", reports: reports{current, expired}, expectMet: true, want: "w1;;;"},
		"but expired long ago":           {known: &audience{Expired: 7}, changes: "web", reports: reports{current, expired}, want: "w1;;;"},
		"but was named when it exited":   {known: &audience{Gone: map[string]uint64{expired.Key: 5}}, changes: "web", reports: reports{current, expired}, want: "w1;;;"},
		"but has failed again":           {known: &audience{Gone: map[string]uint64{"status.w2": 4}}, changes: "web", reports: reports{current, report("w2", web, rollout.Gone)}, want: "w1 w2;;w2;"},
		"no pattern was ever seen":       {changes: "web", reports: reports{expired}, want: ";>;w2;>"},
		"until now":                      {known: &audience{Patterns: patterns{unknownPattern: true}}, changes: "jobs", reports: reports{current}, want: ";;;"},
		"a retired consumer's report":    {known: &audience{Gone: map[string]uint64{"status.w1": 5}}, changes: "web", reports: reports{report("w1", web, rollout.Gone)}, want: ";;;"},
	} {
		e, all, prefixes := effect{root: "app", tree: keySet{{key: "app.jobs.k"}, {key: "app.web.k"}}}, audiences{"elsewhere": {Patterns: patterns{web: true}}}, []string{"status"}
		if c.changes != "" {
			e.changed = keySet{{key: "app." + c.changes + ".k"}}
		}
		e.isRerun = c.changes == ""
		if c.known != nil {
			all["status"] = c.known
		}
		all = all.after(e)
		all.note(prefixes, c.reports, e)
		v := all.judge(prefixes, c.reports, e, c.expectMet)
		selected := func(set map[string]bool) string {
			names := slices.DeleteFunc(slices.Sorted(maps.Keys(set)), func(name string) bool { return !set[name] })
			return strings.ReplaceAll(strings.Join(names, " "), "status.", "")
		}
		if got := strings.Join([]string{selected(v.awaited), strings.Join(v.deserted, " "), strings.Join(v.gone, " "), selected(v.next["status"].Patterns)}, ";"); got != c.want {
			t.Errorf("%s: the verdict is %q, want %q", name, got, c.want)
		}
	}
}

func TestOnlyAPrefixWithoutAnyTraceIsATypo(t *testing.T) {
	t.Parallel()
	all, reports := audiences{"status.listed": {}}, []rollout.Report{{Key: "status.expired.a", Expired: true}}
	for prefix, isTypo := range map[string]bool{"status": false, "status.listed": false, "status.expired": false, "status.list": true} {
		if got := all.silent([]string{prefix}, reports); (got != "") != isTypo {
			t.Errorf("%s: the silent prefix is %q", prefix, got)
		}
	}
}

func TestThirdRule(t *testing.T) {
	t.Parallel()
	const prod, emptied, isEmpty = "env/prod.yaml", "every key of", "empty, so"
	type files = []string
	usual := files{prod, "k: 1"}
	for name, c := range map[string]struct {
		before, after files // besides base.yaml
		pattern       string
		want          string // in the error; empty if there is none
	}{
		"an edit":                            {usual, files{prod, "j: 1"}, "app.env.prod.>", ""},
		"truncated":                          {usual, files{prod, ""}, "", isEmpty},
		"only a newline":                     {files{"a.json", `{"k": 1}`}, files{"a.json", "\n"}, "", isEmpty},
		"a whole file":                       {files{"site.conf", "listen 80;"}, files{"site.conf", "\n"}, "", isEmpty},
		"a list":                             {files{"a.json", "[1]"}, files{"a.json", ""}, "", isEmpty},
		"always empty":                       {nil, files{"a.yaml", "", "b.conf", ""}, "app.a.>", ""},
		"beside a deleted neighbor":          {files{"a.yaml", "", "a.py", "pass"}, files{"a.yaml", ""}, "app.a.>", ""},
		"deleted, and read by nobody":        {usual, nil, "app.base.>", ""},
		"deleted":                            {usual, nil, "app.env.prod.>", emptied},
		"an exact key":                       {usual, files{prod, "j: 1"}, "app.env.prod.k", emptied},
		"renamed":                            {usual, files{"env/production.yaml", "k: 1"}, "app.env.prod.>", emptied},
		"renamed beside an example":          {usual, files{prod + ".example", "k: 1"}, "app.env.prod.>", emptied},
		"a renamed section":                  {files{"env.yaml", "prod: {k: 1}"}, files{"env.yaml", "production: {k: 1}"}, "app.env.prod.>", emptied},
		"an empty map":                       {usual, files{prod, "{}"}, "app.env.prod.>", ""},
		"a comment":                          {usual, files{prod, "# nothing"}, "app.env.prod.>", ""},
		"an empty section":                   {files{"env.yaml", "prod: {k: 1}"}, files{"env.yaml", "prod: {}"}, "app.env.prod.>", ""},
		"a section with a comment":           {files{"env.yaml", "prod: {k: 1}"}, files{"env.yaml", "prod:\n  # nothing\n"}, "app.env.prod.>", ""},
		"an empty file above":                {files{"env.yaml", "prod: {k: 1}"}, files{"env.yaml", "{}"}, "app.env.prod.>", ""},
		"an empty file in its folder":        {files{"keys/bob", "key"}, files{"keys/none.yaml", "{}"}, "app.keys.>", ""},
		"a file above that was always empty": {files{prod, "k: 1", "env.yaml", "# none"}, files{"env/production.yaml", "k: 1", "env.yaml", "# none"}, "app.env.prod.>", emptied},
		"truncated beside its folder":        {files{"env.yaml", "prod: {j: 1}", prod, "k: 1"}, files{"env.yaml", "", prod, "k: 1"}, "", isEmpty},
		"two at a time":                      {files{"a.yaml", "k: 1", "b.conf", "1"}, files{"a.yaml", "", "b.conf", ""}, "", "b.conf"},
		"an empty neighbor":                  {usual, files{"env/prod2.yaml", "{}"}, "app.env.prod.>", emptied},
		"a pattern with others' keys":        {usual, nil, "*.env.prod.k", ""},
	} {
		read := func(files []string) *tree {
			return mustReadTree(t, clitest.WriteTree(t, append(files, "base.yaml", "k: 0")...), nil)
		}
		before, after, plan := read(c.before), read(c.after), &planner.Plan{}
		for key, e := range before.entries {
			wanted, stays := after.entries[key]
			plan.Change(nats.Change{Key: key, Value: e.Value, Form: e.Form}, nats.Operation{Key: key, Value: wanted.Value, Delete: !stays})
		}
		plan.Sort()
		err := checkEmptyFiles(after, plan)
		if err == nil {
			err = checkEmptiedPatterns(after, plan, strings.Fields(c.pattern))
		}
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: the error is %v, want %q", name, err, c.want)
		}
	}
}
