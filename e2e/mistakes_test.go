//go:build cli

package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// succeed runs a command, expects exit code 0, and returns the output.
func succeed(t *testing.T, name string, args ...string) string {
	t.Helper()
	p := start(t, name, args...)
	if code := p.exit(); code != 0 {
		t.Fatalf("%s %v: exit code %d", name, args, code)
	}
	return p.output()
}

// fetch returns the body of a successful GET. It opens a new connection, so that nothing is
// retried.
func fetch(url string) (string, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d", response.StatusCode)
	}
	return string(body), err
}

// sendRequests requests url until stop is called, and fails the test on the first error. served
// reports whether a response had a certain body.
func sendRequests(t *testing.T, url string) (served func(body string) bool, stop func()) {
	var bodies sync.Map
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	wg.Go(func() {
		sent := 0
		for tick := time.Tick(2 * time.Millisecond); ctx.Err() == nil; <-tick {
			body, err := fetch(url)
			sent++
			if err != nil {
				t.Errorf("request %d failed: %v", sent, err)
				return
			}
			bodies.Store(body, true)
		}
		t.Logf("%d requests succeeded", sent)
	})
	return func(body string) bool { _, ok := bodies.Load(body); return ok }, func() { cancel(); wg.Wait() }
}

// TestNoRequestFails puts nginx, with retries off, in front of three backends. No request fails
// while all backends are restarted, a broken configuration is pushed, found and reverted, and
// backends are restarted in between.
func TestNoRequestFails(t *testing.T) {
	recipe := mustMatch(t, "the recipe", readPage(t, "docs/guide/recipes.md"), `echo '(.*)' > shop.tmpl\nwatchcast sync '(.*?)'`)
	t.Setenv("NATS_URL", startNode(t, t.TempDir()).url)
	proxy, site, listing := startNginx(t), freeport.Address(t), freeport.Address(t)
	if err := os.Mkdir("conf.d", 0o755); err != nil {
		t.Fatal(err)
	}
	// The second server shows which backends the running configuration has.
	writeExecutable(t, "shop.tmpl", recipe[1]+`
		server { listen `+listing+`; return 200 "{{ keys ">" | join " " }} "; }`)
	start(t, "watchcast", "sync", recipe[2], "conf.d/upstream.conf", "--template", "shop.tmpl", "--check", "nginx -tq", "--", "nginx", "-s", "reload")
	awaitListed := func(address string, want bool) {
		eventually(t, fmt.Sprintf("nginx lists %s: %v", address, want), func() bool {
			list, err := fetch("http://" + listing)
			return err == nil && strings.Contains(list, address+" ") == want
		})
	}

	addresses, backends := []string{freeport.Address(t), freeport.Address(t), freeport.Address(t)}, make([]*process, 3)
	names := []string{"a", "web2.example.com", "192.0.2.3"}
	startBackend := func(i int, body string) {
		dir := t.TempDir()
		writeExecutable(t, dir+"/nginx.conf", "master_process off; "+nginxConfig(fmt.Sprintf("server { listen %s; return 200 %q; }", addresses[i], body)))
		backends[i] = start(t, "watchcast", "hold", "shop."+names[i], addresses[i], "--ttl", "1m", "--drain", "1h",
			"--check", "http://"+addresses[i], "--check-interval", "100ms", "--check-timeout", "1m",
			"--", "sh", "-c", `sleep 1; exec "$0" -p "$1" -c nginx.conf`, nginxProgram, dir) // a server that is slow to start
		awaitListed(addresses[i], true)
	}
	for i := range backends {
		startBackend(i, "first")
	}

	good := "server { listen " + site + "; location / { proxy_pass http://shop; proxy_next_upstream off; } }"
	succeed(t, "watchcast", "put", "nginx.site.conf", good)
	sites := start(t, "watchcast", "sync", "nginx.>", "conf.d/", "--check", "nginx -tq", "--", "nginx", "-s", "reload")
	eventually(t, "nginx serves the site", func() bool { _, err := fetch("http://" + site); return err == nil })
	served, stop := sendRequests(t, "http://"+site)
	defer stop()

	restart := func(i int, version string) {
		backends[i].Signal(syscall.SIGTERM)
		// The test ends the drain with a second signal, so that it does not depend on how fast
		// nginx reloads.
		awaitListed(addresses[i], false)
		eventually(t, "the old workers exit", func() bool {
			log := proxy.output()
			return strings.Count(log, "start worker process ")-strings.Count(log, "exited with code") == 1
		})
		backends[i].stop()
		body := fmt.Sprint(version, i)
		startBackend(i, body)
		eventually(t, "the new backend serves requests", func() bool { return served(body) || t.Failed() })
	}
	for i := range backends {
		restart(i, "second")
	}

	revision := strings.TrimSpace(succeed(t, "watchcast", "put", "nginx.site.conf", strings.Replace(good, "proxy_pass", "proxy_psas", 1)))
	sites.waitFor(`rejected revision .* changed keys: nginx\.site\.conf \(revision ` + revision + `\)`)
	succeed(t, "nginx", "-tq") // it could start
	restart(0, "third")        // changes to the upstream still take effect

	mustMatch(t, "history", succeed(t, "watchcast", "history", "nginx.site.conf"), `(?m)^`+revision+` .*@.*proxy_psas.*\n.*proxy_pass`)
	succeed(t, "watchcast", "revert", "nginx.site.conf")
	sites.waitFor("match the keys again")
	if file, err := os.ReadFile("conf.d/site.conf"); string(file) != good || strings.TrimSpace(succeed(t, "watchcast", "get", "nginx.site.conf")) != good {
		t.Errorf("after the revert the file is %q, %v", file, err)
	}
	restart(1, "third")
}

// TestOncePerNight runs the recipe's crontab line on three hosts at the same time, and then on a
// host that is late.
func TestOncePerNight(t *testing.T) {
	page := readPage(t, "docs/guide/recipes.md")
	line := mustMatch(t, "the crontab line", page, `(?m)^0 3 \* \* \* (.*)$`)[1]
	script := mustMatch(t, "the script", page, "(?s)```sh\n(#!/bin/sh\ntoday=.*?)```")[1]
	t.Setenv("NATS_URL", startNode(t, t.TempDir()).url)
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("PATH", dir+":"+bin+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", dir)
	writeExecutable(t, "report-once", script)
	writeExecutable(t, "report", "#!/bin/sh\necho ran >> runs\n")
	writeExecutable(t, "date", "#!/bin/sh\necho 2030-01-01\n") // the test may run at midnight
	line = strings.Replace(line, "/usr/local/bin", dir, 1)
	for _, host := range []*process{start(t, "sh", "-c", line), start(t, "sh", "-c", line), start(t, "sh", "-c", line)} {
		if code := host.exit(); code != 0 && code != 75 {
			t.Errorf("exit code %d", code)
		}
	}
	succeed(t, "sh", "-c", line)
	if runs, err := os.ReadFile("runs"); string(runs) != "ran\n" {
		t.Errorf("the runs are %q, %v; want one", runs, err)
	}
}
