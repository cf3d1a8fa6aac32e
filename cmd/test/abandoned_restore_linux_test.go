package test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/tmaxmax/go-sse"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// send returns the body of a successful response.
func send(ctx context.Context, method, url, body string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return "", errors.New(resp.Status)
	}
	return string(text), err
}

// watchedKeys sends the key of each value that an HTTP watch receives. Like a browser, it
// reconnects with its last event ID.
func watchedKeys(t *testing.T, url string) <-chan string {
	keys := make(chan string, 100)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"/v1/watch?match=%3E&initial=true", nil)
	if err != nil {
		t.Fatal(err)
	}
	conn := (&sse.Client{ResponseValidator: sse.NoopValidator}).NewConnection(req)
	conn.SubscribeMessages(func(e sse.Event) {
		var change struct{ Key string }
		if json.Unmarshal([]byte(e.Data), &change) == nil {
			keys <- change.Key
		}
	})
	go conn.Connect()
	return keys
}

// TestWatchOutlivesAnAbandonedRestore: the followers cannot store the backup, and elect a leader
// while the old one is paused. A watch at the old leader never gets the key that only the backup
// has.
func TestWatchOutlivesAnAbandonedRestore(t *testing.T) {
	t.Parallel()
	c := clitest.NewCluster(t, 3, nil)
	for i := range c.Args {
		c.Args[i][slices.Index(c.Args[i], "--http")+1] = "127.0.0.1:0"
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	urlOf := func(i int) string { return "http://" + c.Nodes[i].HTTPAddr() }
	conn := c.Dial()
	written := clitest.PutSome(t, conn, "deleted", 1)
	var backup string
	wait.Eventually(t, "a backup is taken", func() (taken bool) {
		var err error
		backup, err = send(t.Context(), http.MethodGet, urlOf(c.Leader())+"/v1/backup", "")
		return err == nil
	})
	for key := range written {
		wait.Eventually(t, "the key is deleted", func() bool {
			_, err := send(t.Context(), http.MethodDelete, urlOf(0)+"/v1/kv/"+key, "")
			return err == nil || strings.HasPrefix(err.Error(), "404")
		})
	}
	clitest.PutSome(t, conn, "kept", 1)

	old := c.Leader()
	keys := watchedKeys(t, urlOf(old))
	awaitKey := func(prefix string) {
		t.Helper()
		for key := ""; !strings.HasPrefix(key, prefix); {
			if key = wait.Within(t, "the watch gets "+prefix, func() string { return <-keys }); strings.HasPrefix(key, "deleted") {
				t.Fatalf("the watch got %s, which only the uncommitted backup has", key)
			}
		}
	}
	awaitKey("kept")
	snapshots := func(i int) string { return filepath.Join(c.Dirs[i%3], "snapshots") }
	for _, dir := range []string{snapshots(old + 1), snapshots(old + 2)} {
		if err := errors.Join(os.Remove(dir), os.WriteFile(dir, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	go send(t.Context(), http.MethodPut, urlOf(old)+"/v1/backup", backup)
	c.Nodes[(old+1)%3].AwaitStderr("failed to create snapshot")
	c.Nodes[old].Signal(syscall.SIGSTOP)
	clitest.PutSome(t, clitest.Dial(t, "nats://"+c.NATS[(old+1)%3]), "next", 1)
	for _, dir := range []string{snapshots(old + 1), snapshots(old + 2)} {
		if err := errors.Join(os.Remove(dir), os.Mkdir(dir, 0o750)); err != nil {
			t.Fatal(err)
		}
	}
	c.Nodes[old].Signal(syscall.SIGCONT)
	awaitKey("next")
}
