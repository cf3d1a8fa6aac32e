//go:build clients

package clients_test

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// The commands that can take the place of a client library.
const (
	runCommand  language = "run"
	syncCommand language = "sync" // its target is the service's file
)

func (l language) usesHTTP() bool { return slices.Contains(httpClients, l) }

// site is a node, and the link through which one kind of client reaches it.
type site struct {
	*node.Node
	*faultnet.Link
	t          *testing.T
	url        string // of the link
	nats, http string // of the node
}

func (s service) newSite(keys values, adjust ...func(*node.Config)) *site {
	at := &site{t: s.t, nats: freeport.Address(s.t), http: freeport.Address(s.t)}
	if s.language.usesHTTP() {
		at.Link = faultnet.NewLink(s.t, at.http)
		at.url = "http://" + at.Addr()
	} else {
		at.Link = faultnet.NewLink(s.t, at.nats)
		at.url = at.URL()
	}
	at.replace(keys, adjust...)
	return at
}

// replace starts a new cluster at the site's addresses.
func (at *site) replace(keys values, adjust ...func(*node.Config)) {
	at.t.Helper()
	at.Refuse()
	if at.Node != nil {
		if err := at.Close(); err != nil {
			at.t.Fatal(err)
		}
	}
	at.Node = nodetest.Start(at.t, append(adjust, func(c *node.Config) { c.NATS, c.HTTP = at.nats, at.http })...)
	for key, value := range keys {
		at.put(key, value)
	}
	at.Allow()
}

func (at *site) put(key, value string) uint64 {
	at.t.Helper()
	return write(at.t, at.Node, key, value).Revision
}

// awaitVerdict waits until what watchcast rollout prints about the application contains a text.
func (at *site) awaitVerdict(text string) {
	at.t.Helper()
	wait.Eventually(at.t, "rollout lists the application as "+text, func() bool {
		return strings.Contains(cluster{{nats: at.nats}}.verdicts(at.t, "--wait", "1s")["service"], text)
	})
}

// application is one start of a service, with any client. It uses the keys app.a, app.b and app.c,
// or with layers a, b and c. It fails with the value "bad", and never finishes its start with the
// value "hang".
type application struct {
	*program
	driver *driver                  // nil with a command
	starts atomic.Pointer[[]values] // what the command's program has printed
	failed chan struct{}            // closed when the command has exited
}

// conditions are the circumstances of a start.
type conditions struct {
	password  string // of the user app
	failures  int    // how often the application fails at first, even with good keys
	probation string // of run
	noCache   bool
	identity  string   // a file, or "keep"
	flags     []string // of a command
}

// applicationScript is the program for run. It ends with its input, so it cannot outlive the test.
const applicationScript = `
	case "$A $B $C" in
		*bad*) exit 3;;
		*hang*) echo hanging >&2; exec cat;;
	esac
	echo >>"$STARTS"
	test "$(wc -l <"$STARTS")" -gt "$FAILURES" || exit 4
	` + printState + `
	exec cat`

const printState = `echo "{\"${PREFIX}a\":\"$A\",\"${PREFIX}b\":\"$B\",\"${PREFIX}c\":\"$C\"}"`

// launch starts the application without waiting for it; see opened.
func (s service) launch(url string, c conditions) *application {
	s.t.Helper()
	if s.language == runCommand || s.language == syncCommand {
		return s.launchCommand(url, c)
	}
	client, mirror := options{}, options{"cache": s.path}
	if c.noCache {
		mirror = options{}
	}
	if c.password != "" {
		client["user"], client["password"] = "app", c.password
	}
	mirror["identity"] = c.identity
	if s.language == golang {
		client["offline"] = "yes"
	}
	var match any = s.pattern
	if s.layers != nil {
		match = s.layers
	}
	d := launchDriver(s.t, s.language, nil)
	d.send("connect", []string{url}, client)
	if r := d.receive(); r.Error != "" { // only Go connects this early, and fails in the same way again
		d.send("connect", []string{url}, client)
	} else {
		d.do("fail", c.failures)
		d.send("report", match, "status", "service", mirror)
	}
	return &application{program: d.program, driver: d}
}

func (s service) launchCommand(url string, c conditions) *application {
	dir := s.t.TempDir()
	env := []string{"XDG_CONFIG_HOME=" + dir, "STARTS=" + filepath.Join(dir, "starts"), fmt.Sprint("FAILURES=", c.failures)}
	patterns, prefix := s.layers, ""
	if patterns == nil {
		patterns, prefix = []string{s.pattern}, "app."
	}
	env = append(env, "PREFIX="+prefix)
	args, script := append([]string{string(s.language)}, patterns...), applicationScript
	var starts []values
	if s.language == syncCommand {
		target := s.path + ".env"
		args, script = append(args, target, "--check", "! grep -q bad {}"), ". '"+target+"'; "+printState
		if _, err := os.Stat(target); err == nil { // the application does not wait for sync
			starts = append(starts, parseState([]byte(run(s.t, ".", []string{"env", "PREFIX=" + prefix, "sh", "-c", script}))))
		}
	} else if !c.noCache {
		args = append(args, "--cache", s.path, "--probation", cmp.Or(c.probation, "2s"))
	}
	args = slices.Concat(args, c.flags, []string{"--server", url, "--report", "status", "--report-name", "service"})
	if c.identity != "" {
		args = append(args, "--identity", c.identity)
	}
	if c.password != "" {
		args = append(args, "--user", "app", "--password", c.password)
	}
	p := start(s.t, env, watchcast(s.t), append(args, "--", "sh", "-c", script)...)
	s.t.Cleanup(func() { p.stdin.Close() })
	a := &application{program: p, failed: make(chan struct{})}
	a.starts.Store(&starts)
	go func() {
		defer close(a.failed)
		for lines := bufio.NewScanner(p.stdout); lines.Scan(); {
			if v := parseState(lines.Bytes()); v != nil {
				a.starts.Store(new(append(slices.Clone(*a.starts.Load()), v)))
			}
		}
	}()
	return a
}

// parseState returns the values in a line from printState, or nil for any other line.
func parseState(line []byte) (v values) {
	if json.Unmarshal(line, &v) != nil {
		return nil
	}
	maps.DeleteFunc(v, func(_, value string) bool { return value == "" })
	return v
}

// opened waits until the start has succeeded or failed.
func (a *application) opened() (ok bool) {
	a.t.Helper()
	if a.driver != nil {
		r := a.driver.receive()
		fmt.Fprintln(&a.stderr, r.Error, r.Message)
		return r.Error == ""
	}
	wait.Eventually(a.t, "the command starts its program or exits", func() bool {
		select {
		case <-a.failed:
			return true
		default:
			return len(a.accepted()) > 0
		}
	})
	return len(a.accepted()) > 0
}

// open starts the application, and checks that it succeeds.
func (s service) open(url string, c conditions) *application {
	s.t.Helper()
	a := s.launch(url, c)
	if !a.opened() {
		s.t.Fatal("the application does not start")
	}
	return a
}

// runOnce leaves the keys of a site in the file.
func (s service) runOnce(at *site, want values) {
	s.t.Helper()
	a := s.open(at.url, conditions{})
	s.awaitSaved(want)
	a.stop()
}

// accepted returns every state that the application has run with.
func (a *application) accepted() []values {
	a.t.Helper()
	if a.driver != nil {
		return result[[]values](a.driver, "accepted")
	}
	return *a.starts.Load()
}

// awaitValues waits until the application runs with a state. A mirror must also show it.
func (a *application) awaitValues(want values) {
	a.t.Helper()
	wait.Eventually(a.t, fmt.Sprint("the application runs with ", want), func() bool {
		all := a.accepted()
		if len(all) == 0 || !maps.Equal(all[len(all)-1], want) {
			return false
		}
		return a.driver == nil || maps.Equal(result[mirrored](a.driver, "peek").Values, want)
	})
}

// awaitStale waits until the application is stale for a reason that contains a text. With run, only
// the log can say that.
func (a *application) awaitStale(text string) {
	a.t.Helper()
	if a.driver != nil {
		a.driver.awaitStale(text)
	}
}

// awaitCurrent waits until the application runs with a state, and is not stale.
func (a *application) awaitCurrent(want values) {
	a.t.Helper()
	a.awaitValues(want)
	wait.Eventually(a.t, "the application is not stale", func() bool { return a.driver == nil || result[mirrored](a.driver, "peek").Stale == "" })
}

// usesFile checks that the application runs with the file's keys, and says so.
func (a *application) usesFile(want values) {
	a.t.Helper()
	a.awaitValues(want)
	a.awaitMatch(startedLog + "|; restarting with the last good keys, of revision ") // the second if the program of run has failed
	a.awaitStale("cache")
}

// neverRanWith checks that a value has not reached the application.
func (a *application) neverRanWith(value string) {
	a.t.Helper()
	if all := fmt.Sprint(a.accepted()); strings.Contains(all, value) {
		a.t.Errorf("the application has run with %s, want no value %q", all, value)
	}
}

// stop shuts the application down cleanly.
func (a *application) stop() {
	a.t.Helper()
	if a.driver != nil {
		a.driver.do("close")
		return
	}
	a.signal(syscall.SIGTERM)
	<-a.failed
}

// writeUsers sets the password of the user app, and the prefix that it may read.
func writeUsers(t *testing.T, path, password, prefix string) {
	t.Helper()
	writeFile(t, path+".new", fmt.Sprintf(`authorization { timeout: 30, users = [{user: app, password: %q, keys: {read: [%s], write: [status]}}] }`, password, prefix))
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}
