//go:build cli

package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestHistorySessions runs the sessions about the history, each after the mistake that it
// describes.
func TestHistorySessions(t *testing.T) {
	n := startNode(t, t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("NATS_URL", n.url)
	t.Setenv("WATCHCAST_HTTP", n.waitFor(`http://(\S+)`)[1])
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	put := func(author, key, value string) (revision string) {
		return mustMatch(t, "put", n.nats("req", "kv.put."+key, value, "-H", "Watch-Author:"+author), `Watch-Rev: (\d+)`)[1]
	}
	padding := regexp.MustCompile(`  +`) // depends on the width of the numbers
	good := put("deploy@ci", "app.db.host", "db1.example.com")
	for _, s := range session.FindAllStringSubmatch(readPage(t, "docs/guide/history.md"), -1) {
		if isLocal(s[1]) {
			continue
		}
		put("bob@laptop", "app.db.host", "db2.exmaple.com")
		put("bob@laptop", "app.db.replica", "db3.example.com")
		if strings.Contains(s[1], "--purge") {
			put("bob@laptop", "app.db.password", "secret")
		}
		for _, step := range prompt.Split(s[1], -1)[1:] {
			command, printed := cutCommand(step)
			p := start(t, "bash", "-c", "exec "+strings.ReplaceAll(command, " 41", " "+good))
			if code := p.exit(); code != 0 {
				t.Errorf("%s: exit code %d", command, code)
			}
			mustMatch(t, command, padding.ReplaceAllString(p.output(), " "), wanted(padding.ReplaceAllString(printed, " ")))
		}
	}
}
