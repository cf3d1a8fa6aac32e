//go:build cli

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// local are the commands that TestSessions runs.
	local = regexp.MustCompile(`^(watchcast (put|get|delete|list|watch|import|export|backup|restore|lock|hold) [^-]|` +
		`watchcast (sync|run) .*--once|cat |curl .*localhost:8080|nats (sub|req) )`)

	// clustered are the commands that TestClusterSessions runs, on clusterPages.
	clustered    = regexp.MustCompile(`^watchcast (certs|node) .*10\.0\.0\.|^openssl rand -hex 24$|^export WATCHCAST_CLUSTER_SECRET=`)
	clusterPages = []string{"docs/guide/cluster.md", "docs/guide/security.md"}

	// elsewhere lists the other tests with what they run: a page and the start of a command. Some
	// need containers, and so have other build tags.
	elsewhere = map[string]string{
		"TestTutorial":              `docs/guide/tutorial.md: `,
		"TestDeployTour":            `docs/guide/deploys.md: (echo .* > config/|watchcast (deploy|put shop.web))`,
		"TestReadme":                `README.md: (go run ./cmd/)?watchcast `,
		"TestProduction":            `docs/guide/production.md: `,
		"TestNginx":                 `docs/guide/recipes.md: (watchcast node$|watchcast sync 'nginx|watchcast (put|history|revert) nginx|curl localhost:8081$)`,
		"TestRolloutWithNginx":      `docs/guide/sync.md: watchcast (sync .* --report|import site/|rollout|revert shop)`,
		"TestUsers":                 `docs/guide/security.md: (watchcast node --nats-config|nats -s tls:)`,
		"TestTokens":                `docs/guide/security.md: (sh -c .*openssl rand .* > http.token|watchcast node --http |curl --cacert)`,
		"TestExternalNATSSessions":  `docs/guide/external-nats.md: (export WATCHCAST_NATS_|watchcast node --nats-tlsca|nats --user history .* stream add)`,
		"TestOperatorMode":          `docs/guide/external-nats.md: (nats auth |watchcast node .* --nats-creds|watchcast put .* --creds)`,
		"TestHealthWithoutNode":     `docs/guide/troubleshooting.md: watchcast health$`,
		"TestClientsAndTopSessions": `docs/guide/monitoring.md: watchcast (clients|top)\b`,
		"TestBackupWithoutQuorum":   `docs/guide/backup.md: watchcast backup --stale`,
		"TestDeletedPrefix":         `docs/guide/backup.md: (watchcast list .* --backup|watchcast restore --only)`,
		"TestHistorySessions":       `docs/guide/history.md: watchcast (history|get|revert|retention|delete --purge)\b`,
		"TestClusterOnOneMachine":   `docs/guide/cluster.md: for i in 1 2 3; do `,
		"TestDemoSessions":          `(README.md: docker compose|docs/guide/cluster.md: watchcast members|docs/guide/install.md: (docker compose|nats -s nats://127|curl -s 127))`,
		"TestPackage":               `docs/guide/(install.md: (apt install|systemctl enable|watchcast health$)|upgrading.md: watchcast restart -- )`,
	}

	// endless are commands that keep printing until they are interrupted.
	endless = regexp.MustCompile(`^watchcast watch [^-]*$|^nats sub |^curl -N `)
)

// TestSessions runs the sessions in the README and the docs that need one node, and compares their
// output. Numbers may differ.
func TestSessions(t *testing.T) {
	typed := 0
	for _, page := range pages(t) {
		var sessions []string
		for _, s := range session.FindAllStringSubmatch(readPage(t, page), -1) {
			if isLocal(s[1]) {
				sessions = append(sessions, s[1])
			}
		}
		if len(sessions) == 0 {
			continue
		}
		typed += len(sessions)
		t.Run(filepath.Base(page), func(t *testing.T) { typeSessions(t, sessions) })
	}
	if typed < 5 {
		t.Errorf("the documentation has %d sessions; are they still found?", typed)
	}
}

// isLocal reports whether TestSessions runs a session. It runs only whole sessions.
func isLocal(session string) bool {
	others := func(step string) bool { return !local.MatchString(step) }
	return !slices.ContainsFunc(prompt.Split(session, -1)[1:], others)
}

// TestEveryCommandIsTyped finds commands in the README and the docs that no test runs.
func TestEveryCommandIsTyped(t *testing.T) {
	var tests strings.Builder
	for _, pattern := range []string{"*_test.go", "deb/*_test.go"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			tests.WriteString(readPage(t, filepath.Join("e2e", file)))
		}
	}
	for test := range elsewhere {
		if !strings.Contains(tests.String(), "\nfunc "+test+"(") {
			t.Errorf("there is no %s; which test types its commands?", test)
		}
	}
	for _, page := range pages(t) {
		text := readPage(t, page)
		found := 0
		for _, s := range session.FindAllStringSubmatch(text, -1) {
			for _, step := range prompt.Split(s[1], -1)[1:] {
				found++
				command, _ := cutCommand(step)
				typed := isLocal(s[1]) || slices.Contains(clusterPages, page) && clustered.MatchString(command)
				for _, commands := range elsewhere {
					typed = typed || regexp.MustCompile("^"+commands).MatchString(page+": "+command)
				}
				if !typed {
					t.Errorf("%s: no test types %s", page, command)
				}
			}
		}
		if all := len(prompt.FindAllString(text, -1)); all != found {
			t.Errorf("%s has %d commands outside of console blocks, where no test finds them", page, all-found)
		}
	}
}

// typeSessions runs sessions in order, against a new node.
func typeSessions(t *testing.T, sessions []string) {
	n := startNode(t, t.TempDir())
	http := n.waitFor(`http://(\S+)`)[1]
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("NATS_URL", n.url)
	t.Setenv("WATCHCAST_HTTP", http)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	var later []func()
	for _, s := range sessions {
		for _, step := range prompt.Split(s, -1)[1:] {
			command, printed := cutCommand(step)
			p := start(t, "bash", "-c", "exec "+strings.ReplaceAll(command, "localhost:8080", http))
			parts := []string{printed}
			if strings.HasPrefix(command, "nats ") {
				parts = slices.Collect(strings.Lines(printed)) // it prints headers in any order
			}
			check := func() {
				for _, part := range parts {
					p.waitFor(wanted(part))
				}
			}
			if !endless.MatchString(command) {
				want := 0
				switch {
				case strings.HasPrefix(printed, "watchcast put: conflict"), strings.Contains(printed, "changed since revision"):
					want = 4
				case strings.HasPrefix(printed, "watchcast sync: rejected"):
					want = 1
				}
				if code := p.exit(); code != want {
					t.Errorf("%s: exit code %d, want %d", command, code, want)
				}
				check()
				continue
			}
			if strings.HasPrefix(command, "watchcast watch") {
				p.waitFor("changes follow")
			}
			if key, ok := strings.CutPrefix(command, "nats sub watch."); ok {
				// The nats command does not report when the server has its subscription.
				eventually(t, command+" is subscribed", func() bool {
					n.nats("req", "kv.put."+key, "are-you-there")
					return strings.Contains(p.output(), "are-you-there")
				})
			}
			if strings.Contains(command, "&initial") { // it prints the current values, which must not change until then
				p.waitFor("event: synced")
			}
			later = append(later, check) // its output may come from a later command
		}
	}
	for _, check := range later {
		check()
	}
}

// TestClusterSessions runs the commands in the docs that bootstrap a cluster, each as if on its own
// host, with loopback addresses in place of the hosts'.
func TestClusterSessions(t *testing.T) {
	for i, page := range clusterPages {
		text := readPage(t, page)
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Chdir(t.TempDir())
			t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
			network := loopback(100 + i)
			secret, exports, members := "a-secret-of-the-test", "", 0
			for _, s := range session.FindAllStringSubmatch(text, -1) {
				for _, step := range prompt.Split(s[1], -1)[1:] {
					command, printed := cutCommand(step)
					if !clustered.MatchString(command) {
						continue
					}
					command = strings.NewReplacer("10.0.0.", network, "nodes.example.com", network+"1").Replace(command)
					switch word, _, _ := strings.Cut(command, " "); {
					case word == "openssl":
						p := start(t, "bash", "-c", command)
						p.exit()
						secret = strings.TrimSpace(p.output())
					case word == "export":
						exports += strings.Replace(command, "…", secret, 1) + "\n"
					case strings.HasPrefix(command, "watchcast certs"):
						p := start(t, "bash", "-c", command)
						if code := p.exit(); code != 0 {
							t.Fatalf("%s: exit code %d", command, code)
						}
						p.waitFor(wanted(strings.ReplaceAll(printed, "10.0.0.", network)))
						t.Chdir("certs") // each machine gets the folder of its node
					default:
						members += len(startMachines(t, exports, command, network))
					}
				}
			}
			if members < 3 {
				t.Errorf("the page starts %d nodes; want 3 at least", members)
			}
		})
	}
}

// TestClusterOnOneMachine runs the loop in the docs that starts three nodes on one host. Each node
// accepts writes.
func TestClusterOnOneMachine(t *testing.T) {
	loop := regexp.MustCompile(`(?s)\$ for i in 1 2 3; do (watchcast node .*?) & done`).FindStringSubmatch(readPage(t, "docs/guide/cluster.md"))
	if loop == nil {
		t.Fatal("the page has no such loop")
	}
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("WATCHCAST_CLUSTER_SECRET", "a-secret-of-the-test")
	host := loopback(110) + "1"
	command := strings.NewReplacer("127.0.0.1", host, "\n> ", "\n").Replace(loop[1])
	var nodes []*process
	for i := range 3 {
		nodes = append(nodes, start(t, "bash", "-c", fmt.Sprintf("i=%d; exec %s", i+1, command)))
	}
	for i, n := range nodes {
		n.waitFor(`is ready`)
		if code := start(t, "watchcast", "put", "-s", fmt.Sprintf("%s:422%d", host, i+1), "k", "v").exit(); code != 0 {
			t.Errorf("a put at node %d fails", i+1)
		}
	}
}

// startMachines runs a node's command on its host. If the command is for the first of three nodes,
// it does the same for the others. It returns the nodes once all are ready.
func startMachines(t *testing.T, exports, command, network string) []*process {
	ids := []string{"n1", "n2", "n3"}
	id := regexp.MustCompile(`--id (\S+)`).FindStringSubmatch(command)[1]
	if id != ids[0] {
		ids = []string{id}
	}
	var nodes []*process
	for _, own := range ids {
		host := network + own[1:]
		typed := strings.NewReplacer("--id "+id, "--id "+own, "--certs "+id, "--certs "+own).Replace(command)
		nodes = append(nodes, start(t, "env", "WATCHCAST_NATS="+host+":4222", "WATCHCAST_HTTP="+host+":8080", "WATCHCAST_DATA="+t.TempDir(),
			"bash", "-c", exports+"exec "+typed))
	}
	for _, n := range nodes {
		n.waitFor(`is ready`)
	}
	return nodes
}

// pages returns README and the pages of the documentation.
func pages(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob("../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	for i := range found {
		found[i] = strings.TrimPrefix(found[i], "../")
	}
	return append(found, "README.md")
}

// loopback returns the prefix of the addresses that stand in for the hosts'. Each test uses a
// different number.
func loopback(number int) string { return fmt.Sprintf("127.%d.%d.", number, 1+os.Getpid()%250) }
