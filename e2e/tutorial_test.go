//go:build cli

package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestTutorial(t *testing.T) {
	if rejected := typeTour(t, strings.ReplaceAll(readPage(t, "docs/guide/tutorial.md"), "bob@laptop", "…")); !rejected {
		t.Error("no rollout failed; want one in the page's console blocks")
	}
}

// TestDeployTour types the sessions that show a deploy, a rollback and a conflict, after a first deploy.
func TestDeployTour(t *testing.T) {
	const setup = "```console\n$ watchcast node\nis ready\n$ mkdir config\n$ echo 'port: 80' > config/web.yaml\n$ watchcast deploy config/ --prefix shop\n" +
		"$ watchcast sync 'shop.web.>' web.env --check 'grep -Eqx \"PORT=[0-9]+\" {}' --report status.shop --report-name web-1\nwritten\n" +
		"$ watchcast rollout status.shop --wait 1m --expect 1\n```\n"
	tour, _, _ := strings.Cut(readPage(t, "docs/guide/deploys.md"), "### After each exit code")
	if rejected := typeTour(t, setup+strings.ReplaceAll(tour, "bob@laptop", "…")); !rejected {
		t.Error("no deploy was rolled back; want one in the page's console blocks")
	}
}

// TestReadme starts the README's node, and types the sessions that use only watchcast. The built
// binary stands in for go run.
func TestReadme(t *testing.T) {
	page := strings.ReplaceAll(readPage(t, "README.md"), "go run ./cmd/watchcast", "watchcast")
	setup := regexp.MustCompile("```sh\n(watchcast node.*)").FindStringSubmatch(page)
	if setup == nil {
		t.Fatal("the README does not start a node")
	}
	tour := ""
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		if strings.HasPrefix(s[1], "$ watchcast ") {
			tour += s[0] + "\n"
		}
	}
	if tour == "" {
		t.Fatal("the README has no session with watchcast")
	}
	_, rollback, _ := strings.Cut(page, "```text\n…\n")
	if rollback, _, _ = strings.Cut(rollback, "```"); rollback == "" || !strings.Contains(readPage(t, "docs/guide/tutorial.md"), rollback) {
		t.Errorf("the README's output of a deploy is not that of the tutorial: %q", rollback)
	}
	typeTour(t, "```console\n$ "+setup[1]+"\nis ready\n```\n"+tour)
}

// typeTour types the sessions of a page from top to bottom, and compares each command's exit code
// and output. They start a node and watch keys, and may sync them and push a bad value. It reports
// whether a rollout failed.
func typeTour(t *testing.T, page string) (rejected bool) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("WATCHCAST_NATS", "127.0.0.1:0")
	t.Setenv("WATCHCAST_HTTP", "127.0.0.1:0")
	padding := regexp.MustCompile(`  +`) // depends on the width of the author's name

	stopWatch, suggested := func() {}, ""
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		for _, step := range prompt.Split(s[1], -1)[1:] {
			command, printed := cutCommand(step)
			if strings.Contains(command, "--overwrite") { // its revision differs from the page's
				command = mustMatch(t, "the suggested command", suggested, wanted(command))[0]
			}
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
					stopWatch = func() {}
				}
			case strings.HasPrefix(command, "watchcast sync"):
				stopWatch()
				p.waitFor(wanted(printed))
			case strings.HasPrefix(command, "watchcast"):
				want := 0
				if strings.Contains(printed, "failing") {
					want, rejected = 6, true
				} else if strings.Contains(printed, "--overwrite") {
					want = 4
				}
				if code := p.exit(); code != want {
					t.Fatalf("%s: exit code %d, want %d", command, code, want)
				}
				suggested = p.output()
				mustMatch(t, command, padding.ReplaceAllString(p.output(), " "), wanted(padding.ReplaceAllString(printed, " ")))
			default: // prints the synced file, whose numbers must not differ
				if code := p.exit(); code != 0 || p.output() != printed {
					t.Fatalf("%s: exit code %d and output %q, want 0 and %q", command, code, p.output(), printed)
				}
			}
		}
	}
	stopWatch()
	return rejected
}
