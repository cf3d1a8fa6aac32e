//go:build clients

package clients_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
)

const uwsgiCommand = "uwsgi --plugin python3 --master --processes 2 --enable-threads --py-call-uwsgi-fork-hooks --http-socket ADDRESS --module "

// TestMirrorAfterAFork: servers for Python load a program once and fork it. The mirror follows the
// changes in each process.
func TestMirrorAfterAFork(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.a", "1")
	p := start(t, nil, python.script("forked"), n.HTTPURL())
	for _, value := range []string{"1", "end"} {
		put(t, n, "app.a", value)
		for waiting := map[string]bool{"parent " + value: true, "child " + value: true}; len(waiting) > 0; {
			delete(waiting, p.line())
		}
	}
}

// TestThreadsImportNothing: a fork during an import leaves the child with a broken module, or with
// its lock held.
func TestThreadsImportNothing(t *testing.T) {
	t.Parallel()
	if got := start(t, nil, python.script("imports"), nodetest.Start(t).HTTPURL()).line(); got != "[]" {
		t.Errorf("imported modules = %s, want none", got)
	}
}

// TestPreforkServers: every worker follows the store with a mirror that was opened before the fork,
// and so does a worker that replaces one later. No worker can release the key that the master
// holds.
func TestPreforkServers(t *testing.T) {
	t.Parallel()
	const workers = 2
	gunicorn := debianPython + " -m gunicorn --workers 2 --preload --bind ADDRESS "
	for name, command := range map[string]string{
		"gunicorn":              gunicorn + "wsgi",
		"gevent":                gunicorn + "--worker-class gevent wsgi_gevent",
		"gevent after the fork": gunicorn + "--worker-class gevent wsgi",
		"uWSGI":                 uwsgiCommand + "wsgi",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, web := nodetest.Start(t), member{http: freeport.Address(t)}
			env := []string{"NODE_URL=" + n.HTTPURL(), "PYTHONPATH=../python:testdata"}
			start(t, env, strings.Fields(strings.Replace(command, "ADDRESS", web.http, 1)))
			want := values{}
			awaitWorkers := func() (pids []int) {
				var mu sync.Mutex
				wait.Eventually(t, "every worker has the current values", func() bool {
					var requests sync.WaitGroup
					for range 2 * workers { // simultaneous requests reach different workers
						requests.Go(func() {
							var w struct {
								mirrored
								PID int
							}
							ok := web.get("/release", &w) && w.Stale == "" && maps.Equal(w.Values, want)
							mu.Lock()
							defer mu.Unlock()
							if ok && !slices.Contains(pids, w.PID) {
								pids = append(pids, w.PID)
							}
						})
					}
					requests.Wait()
					return len(pids) == workers
				})
				return pids
			}
			pids := awaitWorkers()
			for i := range 100 {
				key := fmt.Sprint("app.", i)
				put(t, n, key, "old")
				put(t, n, key, "new")
				want[key] = "new"
			}
			awaitWorkers()
			if err := syscall.Kill(pids[0], syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			awaitWorkers()
			if _, err := n.Get(t.Context(), "svc.web"); err != nil {
				t.Errorf("the master's key: %v", err)
			}
		})
	}
}

// TestUWSGIWarnings: the client warns when its threads cannot run between requests, and when they
// can make a worker hang.
func TestUWSGIWarnings(t *testing.T) {
	t.Parallel()
	env := []string{"NODE_URL=" + nodetest.Start(t).HTTPURL(), "PYTHONPATH=../python:testdata"}
	for flags, want := range map[string]string{"": "--enable-threads", "--master --enable-threads": "--py-call-uwsgi-fork-hooks"} {
		uwsgi := start(t, env, strings.Fields("uwsgi --plugin python3 --module wsgi "+flags+" --http-socket"), freeport.Address(t))
		uwsgi.awaitLog("pass " + want)
	}
}
