//go:build cli

package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestTutorial(t *testing.T) {
	typeTour(t, strings.ReplaceAll(readPage(t, "docs/tutorial.md"), "bob@laptop", "…"))
}

// TestReadme starts the README's node, and types the sessions that use only watchcast. The built binary stands in for go run.
func TestReadme(t *testing.T) {
	page := strings.ReplaceAll(readPage(t, "README.md"), "go run ./cmd/watchcast", "watchcast")
	setup := regexp.MustCompile("```sh\n(watchcast node.*)").FindStringSubmatch(page)
	if setup == nil {
		t.Fatal("the README does not start a node")
	}
	tour := "```console\n$ " + setup[1] + "\nis ready\n```\n"
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		if strings.HasPrefix(s[1], "$ watchcast ") {
			tour += s[0] + "\n"
		}
	}
	typeTour(t, tour)
}

// typeTour types the sessions of a page from top to bottom, and compares each command's exit code and output. They start a
// node, watch keys, sync them, and push a bad value.
func typeTour(t *testing.T, page string) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("WATCHCAST_NATS", "127.0.0.1:0")
	t.Setenv("WATCHCAST_HTTP", "127.0.0.1:0")
	padding := regexp.MustCompile(`  +`) // depends on the width of the author's name

	var stopWatch func()
	rejected := false
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		for _, step := range prompt.Split(s[1], -1)[1:] {
			command, printed := cutCommand(step)
			p := start(t, "bash", "-c", "exec "+command)
			switch {
			case command == "watchcast node":
				p.waitFor(wanted(printed))
				t.Setenv("NATS_URL", p.NATSURL())
				t.Setenv("WATCHCAST_HTTP", p.HTTPAddr())
			case strings.HasPrefix(command, "watchcast watch"):
				p.waitFor("changes follow")
				stopWatch = func() {
					p.waitFor(wanted(printed)) // includes the change that the next command makes
					p.stop()
				}
			case strings.HasPrefix(command, "watchcast sync"):
				stopWatch()
				p.waitFor(wanted(printed))
			case strings.HasPrefix(command, "watchcast"):
				want := 0
				if strings.Contains(printed, "failing") {
					want, rejected = 6, true
				}
				if code := p.exit(); code != want {
					t.Fatalf("%s: exit code %d, want %d", command, code, want)
				}
				varying := padding
				if strings.HasPrefix(command, "watchcast clients") {
					varying = measured
				}
				mustMatch(t, command, varying.ReplaceAllString(p.output(), " "), wanted(varying.ReplaceAllString(printed, " ")))
			default: // prints the synced file, whose numbers must not differ
				if code := p.exit(); code != 0 || p.output() != printed {
					t.Fatalf("%s: exit code %d and output %q, want 0 and %q", command, code, p.output(), printed)
				}
			}
		}
	}
	if !rejected {
		t.Error("no rollout failed; want one in the page's console blocks")
	}
}
