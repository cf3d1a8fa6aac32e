package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

const token = "sixteen-or-more-bytes"

// TestMain makes the test binary behave like the example if RUN_EXAMPLE is set.
func TestMain(m *testing.M) {
	if os.Getenv("RUN_EXAMPLE") != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

type replica struct {
	*proctest.Process
	t             *testing.T
	dir, id, http string
	args          []string
}

func startReplicas(t *testing.T) (all []*replica) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "admin.token"), []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	var peers, routes []string
	for _, id := range []string{"a", "b", "c"} {
		all = append(all, &replica{t: t, dir: dir, id: id, http: freeport.Address(t)})
		peers, routes = append(peers, id+"="+freeport.Address(t)), append(routes, freeport.Address(t))
	}
	for i, r := range all {
		r.args = []string{"-id", r.id, "-http", r.http, "-peers", strings.Join(peers, ","), "-routes", routes[i], "-join-routes", strings.Join(routes, ",")}
		r.start()
	}
	return all
}

func (r *replica) start() {
	cmd := exec.Command(os.Args[0], r.args...)
	cmd.Dir, cmd.Env = r.dir, append(os.Environ(), "RUN_EXAMPLE=1", "CLUSTER_SECRET=only-for-this-test")
	r.Process = proctest.Start(r.t, cmd)
}

func (r *replica) stop() {
	r.t.Helper()
	if code := r.Stop(); code != 0 {
		r.t.Fatalf("%s exited with code %d:\n%s", r.id, code, r.Stderr)
	}
}

// do returns the status and the body of a response, or the error, as one string.
func (r *replica) do(method, path, body string) string {
	request, err := http.NewRequestWithContext(r.t.Context(), method, "http://"+r.http+path, strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.Status + " " + string(text)
}

// await retries a request until its response contains want.
func (r *replica) await(method, path, body, want string) {
	r.t.Helper()
	wait.Eventually(r.t, fmt.Sprintf("%s %s on %s returns %q", method, path, r.id, want), func() bool {
		return strings.Contains(r.do(method, path, body), want)
	})
}

// set writes the limit, and checks that the next read returns it.
func (r *replica) set(limit string) {
	r.t.Helper()
	r.await("PUT", "/settings/limit", limit, "200 OK")
	if got := r.do("GET", "/settings", ""); !strings.Contains(got, `{"limit":`+limit+`}`) {
		r.t.Errorf("after writing %s, %s returns %q", limit, r.id, got)
	}
}

// TestReplicated takes three replicas through a rolling restart and a lost disk, both while a
// stored value is bad.
func TestReplicated(t *testing.T) {
	all := startReplicas(t)
	a, b, c := all[0], all[1], all[2]
	for i, r := range all {
		r.set(fmt.Sprint(i + 1))
	}
	for _, r := range all {
		r.await("GET", "/settings", "", `{"limit":3}`)
		r.await("GET", "/metrics", "", `watchcast_ready{node="`+r.id+`"} 1`)
	}

	a.await("PUT", "/settings/limit", "many", "were rejected")
	for _, r := range all {
		r.stop()
		r.start()
		r.await("GET", "/readyz", "", "200 OK")
		r.await("GET", "/settings", "", `{"limit":3}`)
	}

	c.stop()
	if err := os.RemoveAll(filepath.Join(c.dir, "data-c")); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "c is removed", func() bool {
		got := a.do("DELETE", "/v1/members/c", "")
		return strings.Contains(got, "200 OK") || strings.Contains(got, "unknown_member") // after an unknown outcome
	})
	c.start()
	c.AwaitStderr("waiting for valid settings")
	a.await("GET", "/metrics", "", `watchcast_voters{node="a"} 3`)
	c.await("GET", "/metrics", "", `watchcast_ready{node="c"} 1`) // the node is ready, but the service is not
	for path, want := range map[string]string{"/healthz": "200", "/v1/status": "200", "/readyz": "503", "/settings": "503"} {
		if got := c.do("GET", path, ""); !strings.HasPrefix(got, want) {
			t.Errorf("without valid settings, %s returns %q; want %s", path, got, want)
		}
	}
	b.stop() // the correction now needs the vote of c
	a.set("4")
	c.await("GET", "/settings", "", `{"limit":4}`)
	c.await("GET", "/readyz", "", "200 OK")
	c.set("5")

	a.await("PUT", "/settings/limit", "many", "were rejected")
	a.await("DELETE", "/settings/limit", "", "404 Not Found") // deletes it, and then finds it gone
	a.set("6")
}

// TestWriteWaits: a write responds only when the replica uses the value, however long that takes.
func TestWriteWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := fanout.NewBus(fanout.BusOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer bus.Close()
		slow := func(limits) error { time.Sleep(time.Second); return nil }
		settings, err := nats.OpenSettings(t.Context(), bus, "gateway", limits{}, slow, nats.MirrorOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer settings.Close()
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), "PUT", "/", nil)
		r.SetPathValue("name", "limit")
		write(w, r, settings, func(_ context.Context, key string) (uint64, error) { return bus.Put(key, []byte("7")) })
		if w.Code != http.StatusOK || settings.Get().Limit != 7 {
			t.Errorf("the response is %d %s, and the limit %d; want 200 and 7", w.Code, w.Body, settings.Get().Limit)
		}
	})
}
