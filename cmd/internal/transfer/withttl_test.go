package transfer_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
)

// TestExportSkipsKeysWithATTL, unless the flag or the pattern asks for them.
func TestExportSkipsKeysWithATTL(t *testing.T) {
	t.Parallel()
	url := clitest.StartNode(t).NATSURL()
	term := keystest.Open(t, "-s", url)
	term.Run(cli.OK, "put", "shop.title", "setting")
	term.Run(cli.OK, "put", "shop.web.a", "backend", "--ttl=1h")
	term.Run(cli.OK, "put", "shop.job.lock.x7", "holder", "--ttl=1h")
	const lock, backend = `.*skipping 1 lock key: shop.job.lock.x7; .*\n`, `.*skipping 1 key with a TTL: shop.web.a; .*--with-ttl\n`
	for _, c := range []struct {
		args           string
		code           int
		values, stderr string
	}{
		{"shop.>", cli.OK, "setting", lock + backend},
		{"shop.> --stale", cli.OK, "setting", lock + backend},
		{"shop.> --with-ttl", cli.OK, "setting backend", lock},
		{"shop.web.a", cli.OK, "backend", ""},
		{"shop.*.lock.*", cli.OK, "holder", ""},
		{"shop.web.*", cli.NotFound, "", backend + `.*no other key matches.*\n`},
	} {
		var stdout, stderr strings.Builder
		code := transfer.Export(t.Context(), append(strings.Fields(c.args), "-s", url), &stdout, &stderr)
		got := strings.Join(regexp.MustCompile("setting|backend|holder").FindAllString(stdout.String(), -1), " ")
		if code != c.code || got != c.values {
			t.Errorf("export %s exited with %d and wrote %q; want %d and %q", c.args, code, got, c.code, c.values)
		}
		term.Want(stderr.String(), "^"+c.stderr+"$")
	}
}

// TestImportSkipsStoredKeysWithATTL, unless the flag asks for them. Even then it skips locks.
func TestImportSkipsStoredKeysWithATTL(t *testing.T) {
	t.Parallel()
	const (
		file = `{"title": "new", "a": {"$value": "staging", "$ttl": "1h"}, "b": "staging", "job.lock.x": "staging"}`
		kept = "app.a=live app.b=live app.c=live app.job.lock.x=live app.job.lock.y=live app.title=new "
		note = `not overwriting 2 keys with a TTL: app.a, app.b; .*--with-ttl\n`
	)
	for flags, want := range map[string]struct{ values, stderr string }{
		"":                    {kept, note},
		"--in-parts":          {kept, note},
		"--delete":            {kept, `skipping 3 keys with a TTL: app.c, .*\n.*` + note},
		"--missing":           {kept, ""},
		"--with-ttl":          {"app.a=staging app.b=staging app.c=live app.job.lock.x=live app.job.lock.y=live app.title=new ", "skipping 1 key"},
		"--with-ttl --delete": {"app.a=staging app.b=staging app.job.lock.x=live app.job.lock.y=live app.title=new ", "skipping 2 keys"},
	} {
		t.Run(flags, func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			term := keystest.Open(t, "-s", n.NATSURL())
			for _, key := range []string{"a", "b", "c", "job.lock.x", "job.lock.y"} {
				term.Run(cli.OK, "put", "app."+key, "live", "--ttl=1h")
			}
			_, said := keystest.ImportJSON(t, n, cli.OK, file, strings.Fields(flags)...)
			term.Want(said, want.stderr)
			if got := keystest.Values(t, n); got != want.values {
				t.Errorf("the import left %s; want %s", got, want.values)
			}
		})
	}
}

// TestJSONListsSkippedKeys: scripts get all of them, whereas a message names only a few.
func TestJSONListsSkippedKeys(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	for _, key := range []string{"a", "b", "c", "d", "e", "f", "job.lock.x"} {
		term.Run(cli.OK, "put", "app."+key, "live", "--ttl=1h")
	}
	const (
		file = `{"title": "new", "a": 1, "b": 1, "c": 1, "d": 1, "e": 1, "f": 1}`
		held = `"skipped_keys":\["app.a","app.b","app.c","app.d","app.e","app.f"`
		lock = `"skipped_keys":\["app.job.lock.x"\]}`
	)
	for _, c := range []struct{ flags, want string }{
		{"--dry-run", held + `\]}`},
		{"--in-parts", held + `\]}`},
		{"", held + `\]}`},
		{"--delete", held + `,"app.job.lock.x"\]}`},
		{"--delete --with-ttl --dry-run", lock},
		{"--with-ttl", `"revision":\d+}`},
	} {
		out, _ := keystest.ImportJSON(t, n, cli.OK, file, append(strings.Fields(c.flags), "--json")...)
		term.Want(out, c.want)
	}
	for _, parts := range []string{"--in-parts=false", "--in-parts"} {
		term.Run(cli.OK, "put", "app.title", "new")
		term.Want(term.Run(cli.OK, "delete", "--all", "app.>", "--json", parts), `{"deleted":\d,`+lock)
	}
}
