//go:build clients

package clients_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// verdicts runs watchcast rollout, and returns the status and detail of each consumer by name.
func (c cluster) verdicts(t *testing.T, flags ...string) values {
	t.Helper()
	p := start(t, nil, watchcast(t), append([]string{"rollout", "status", "--json", "--server", c[len(c)-1].nats}, flags...)...)
	var summary struct {
		Consumers []struct{ Name, Status, Detail string }
	}
	if err := json.NewDecoder(p.stdout).Decode(&summary); err != nil {
		t.Fatal(err)
	}
	all := values{}
	for _, consumer := range summary.Consumers {
		all[consumer.Name] = strings.TrimSpace(consumer.Status + " " + consumer.Detail)
	}
	return all
}

// awaitVerdicts waits until the verdict on each driver starts with a status, and ends with a
// detail.
func (c cluster) awaitVerdicts(t *testing.T, drivers []*driver, status, detail string) {
	t.Helper()
	wait.Eventually(t, "every consumer is "+status, func() bool {
		all := c.verdicts(t, "--wait", "2s")
		maps.DeleteFunc(all, func(_, verdict string) bool {
			return !strings.HasPrefix(verdict, status) || !strings.HasSuffix(verdict, detail)
		})
		return len(all) == len(drivers)
	})
}

// reports: watchcast rollout follows what each client has applied or rejected, also after a
// deletion, a put of the same value, a failover and a restore.
func reports(t *testing.T, c cluster, drivers []*driver) {
	writer, good := drivers[1], values{"app.a": "1", "app.é b": "1"}
	applied := func(want values) {
		t.Helper()
		c.awaitVerdicts(t, drivers, "current", "")
		for _, d := range drivers {
			if got := result[values](d, "applied"); !maps.Equal(got, want) {
				t.Fatalf("%s is reported as current with %v; want %v", d.language, got, want)
			}
		}
	}
	writer.do("batch", good)
	backup := filepath.Join(t.TempDir(), "backup")
	for _, d := range drivers {
		d.do("report", "app.>", "status", d.language)
		if got := result[values](d, "applied"); !maps.Equal(got, good) {
			t.Errorf("%s has applied %v when its mirror is open", d.language, got)
		}
	}
	applied(good)
	run(t, ".", watchcast(t), "backup", backup, "--http", c[c.leader(t)].http)

	for range 2 { // the second put changes no value, so the verdict stays
		writer.do("put", "app.a", "bad")
		c.awaitVerdicts(t, drivers, "failing", "app.a is bad")
	}
	writer.do("delete", "app.a")
	applied(values{"app.é b": "1"})
	run(t, ".", watchcast(t), "restore", backup, "--http", c[c.leader(t)].http)
	applied(good)
	c[0].signal(syscall.SIGKILL)
	writer.do("clear", "app.>")
	applied(values{})
	for _, d := range drivers {
		d.do("close")
	}
	writer.awaitKeys("status.>", 0)
}

// reportAfterApply: a consumer is not current while the application is still applying a change.
func reportAfterApply(t *testing.T, c cluster, drivers []*driver) {
	for _, d := range drivers {
		d.do("report", "app.>", "status", d.language)
	}
	c.awaitVerdicts(t, drivers, "current", "")
	drivers[0].do("put", "app.a", "hang")
	for _, d := range drivers {
		d.awaitLog("hanging")
	}
	all := c.verdicts(t, "--wait", "3s") // longer than the pause between two reports
	for _, d := range drivers {
		if verdict := all[string(d.language)]; !strings.HasPrefix(verdict, "behind") {
			t.Errorf("%s is %q; want behind", d.language, verdict)
		}
	}
}

// TestBusyConsumerWithdrawsItsReport: a consumer that hangs on a change is not current, even if
// the store returns to the state that it last reported.
func TestBusyConsumerWithdrawsItsReport(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		value, status string // of app.a at first, and the verdict on that
		change        values
	}{
		"delete":                    {"1", "current", values{"app.b": "hang"}},
		"restore":                   {"1", "current", values{"app.a": "hang"}},
		"restore of a rejected key": {"bad", "failing", values{"app.a": "1", "app.b": "hang"}}, // only the new key withdraws it
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, backup := startCluster(t, 1), filepath.Join(t.TempDir(), "backup")
			writer := c.connect(t, python)
			drivers := []*driver{c.connect(t, python), c.connect(t, asyncio), c.connect(t, javascript)}
			writer.do("put", "app.a", test.value)
			for _, d := range drivers {
				d.do("report", "app.>", "status", d.language)
			}
			c.awaitVerdicts(t, drivers, test.status, "")
			run(t, ".", watchcast(t), "backup", backup, "--http", c[0].http)
			writer.do("batch", test.change)
			for _, d := range drivers {
				d.awaitLog("hanging")
			}
			wait.Eventually(t, "every report is withdrawn", func() bool {
				return strings.Count(fmt.Sprint(result[values](writer, "entries", "status.>")), "0-ffffffff") == len(drivers)
			})
			if name == "delete" {
				writer.do("delete", "app.b")
			} else {
				run(t, ".", watchcast(t), "restore", backup, "--http", c[0].http)
			}
			if all := c.verdicts(t); len(all) != len(drivers) || strings.Contains(fmt.Sprint(all), "current") {
				t.Errorf("verdicts = %v, want %d and none current", all, len(drivers))
			}
		})
	}
}

// TestRejectedReport: a report that cannot be written delays no change, causes one warning, and is
// written later.
func TestRejectedReport(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var allowed atomic.Bool
		var puts atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPut && !allowed.Load() {
				puts.Add(1)
				http.Error(w, "no rights", http.StatusForbidden)
				return
			}
			node.ServeHTTP(w, r)
		}))
		d.do("report", "app.>", "status", "web")
		d.do("wait", write(t, n, "app.a", "1").Revision)
		if got := result[values](d, "applied"); got["app.a"] != "1" {
			t.Errorf("after the wait, %v is applied", got)
		}
		wait.Eventually(t, "the report is retried", func() bool { return puts.Load() > 1 })
		allowed.Store(true)
		d.awaitKeys("status.web.*", 1)
		if count := strings.Count(d.stderr.String(), "no rights"); count != 1 {
			t.Errorf("the rejection was logged %d times", count)
		}
	})
}

// TestApplyIsRetried: a consumer recovers from a transient error without another change, and logs
// its origin once.
func TestApplyIsRetried(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		d := startDriver(t, l, nil, n.HTTPURL())
		d.do("fail", 2)
		d.do("report", "app.>", "status", "web")
		var report struct {
			State   string
			Uptime  int `json:"uptime_ms"`
			Process string
		}
		wait.Eventually(t, "the state is reported as applied", func() bool {
			for _, value := range result[values](d, "entries", "status.>") {
				return json.Unmarshal([]byte(value), &report) == nil && report.State == "ok"
			}
			return false
		})
		if report.Uptime < 750 {
			t.Errorf("uptime_ms = %d, want at least the pauses of 250 and 500 ms", report.Uptime)
		}
		if report.Process == "" {
			t.Error("the report does not identify its process, so rollout would count each mirror")
		}
		d.awaitLog("after a retry")
		if log := d.stderr.String(); strings.Count(log, "rejected revision") != 1 || !strings.Contains(log, "testdata/driver.") {
			t.Errorf("log = %q, want one rejection with its traceback", log)
		}
	})
}

// TestReportAtExit: a Python process that exits normally deletes its report, and one that crashes
// says so in it.
func TestReportAtExit(t *testing.T) {
	t.Parallel()
	for ending, want := range map[string]int{
		"return": 0, "exit": 0, "fork": 0, "crash": 1, "worker": 0, "worker's thread": 0, "worker's crash": 1,
	} {
		t.Run(ending, func(t *testing.T) {
			t.Parallel()
			n := nodetest.Start(t)
			p := start(t, nil, python.script("exit"), n.HTTPURL(), ending)
			if err := proctest.Wait(t, p.cmd); (err != nil) != (ending == "crash") {
				t.Errorf("Wait = %v", err)
			}
			got := result[values](startDriver(t, python, nil, n.HTTPURL()), "entries", "status.>")
			if len(got) != want || strings.Count(fmt.Sprint(got), `"exited":true`) != want {
				t.Errorf("reports = %v, want %d that say that the process has exited", got, want)
			}
		})
	}
}

// TestReportsAreBounded: a burst of changes causes at most one write per second, and a long name or
// reason is cut.
func TestReportsAreBounded(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var puts atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPut {
				puts.Add(1)
			}
			node.ServeHTTP(w, r)
		}))
		d.readClock()
		began := time.Now()
		d.do("report", "app.>", "status", strings.Repeat("😀.", 100))
		for i := range 50 {
			d.do("wait", write(t, n, "app.n", fmt.Sprint(i)).Revision)
		}
		batch(t, n, node.OpPut("app."+strings.Repeat("😀\x01", 200), []byte("bad")))
		var report struct{ Name, State, Reason string }
		wait.Eventually(t, "the rejection is reported", func() bool {
			for _, value := range result[values](d, "entries", "status.*.*") {
				return json.Unmarshal([]byte(value), &report) == nil && report.State == "failing"
			}
			return false
		})
		if name, reason := len([]rune(report.Name)), len([]rune(report.Reason)); name != 63 || reason != 300 {
			t.Errorf("the name has %d characters and the reason %d; want 63 and 300", name, reason)
		}
		if count, elapsed := puts.Load(), time.Since(began); float64(count) > elapsed.Seconds()+2 {
			t.Errorf("%d reports were written in %v", count, elapsed)
		}
	})
}

// TestReportPrefix: a mirror rejects a prefix that is not a key, or that its own pattern covers.
func TestReportPrefix(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		d := startDriver(t, l, nil, nodetest.Start(t).HTTPURL())
		for _, c := range [][2]string{
			{"app.>", ""}, {"app.>", "status.*"}, {">", "status"}, {"status.>", "status.web"}, {"*.*.*", "status"}, {"a%20b.x", "a b"},
		} {
			d.fails(map[language]string{python: "ValueError", javascript: "TypeError"}[l], "report", c[0], c[1], "")
		}
		for _, pattern := range []string{"status.web", "*.*", "status.db.>"} {
			d.do("report", pattern, "status.web", "")
		}
	})
}
