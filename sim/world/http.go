package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/sim/history"
)

// transport keeps no idle connections, so processes can share it.
var transport = &http.Transport{DisableKeepAlives: true, DisableCompression: true}

func (m *member) request(ctx context.Context, method, path string, body []byte) *http.Request {
	r := must(http.NewRequestWithContext(ctx, method, "http://"+m.host.IP+":8080"+path, bytes.NewReader(body)))
	if setup.secure {
		r.SetBasicAuth(user, password)
	}
	return r
}

const noResponse = 0

type response struct {
	status int
	header http.Header
	body   string // or the error, with noResponse
}

func fetch(request *http.Request) response {
	r, err := (&http.Client{Transport: transport, Timeout: 5 * time.Second}).Do(request)
	if err != nil {
		return response{body: err.Error()}
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return response{body: err.Error()}
	}
	return response{r.StatusCode, r.Header, string(body)}
}

// httpWatch follows "Resume a watch" in docs/http.md.
type httpWatch struct {
	name     string
	stream   *history.Stream
	id       string // the last one
	revision uint64 // of that ID
	stale    error
}

func (a *app) watchOverHTTP() {
	w := &httpWatch{name: a.name + "'s HTTP watch", stream: applied.Stream(checked, 0), stale: errStarting}
	monitor(watcher{name: w.name, pattern: checked, limit: &promised.http, missing: w.stream.Missing, stale: func() error { return w.stale }})
	for i := a.index; ; i++ {
		w.stale = w.follow(members[i%len(members)])
		observe(w.name, w.stale)
		rest(500 * time.Millisecond)
	}
}

// follow reads from one node until it is time to switch, and returns why.
func (w *httpWatch) follow(m *member) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(2*time.Second, cancel)
	request := m.request(ctx, "GET", "/v1/watch?match="+checked, nil)
	request.Header.Set("Last-Event-ID", w.id)
	r, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return errors.New(r.Status)
	}
	silence := must(time.ParseDuration(r.Header.Get("Watch-Silence") + "s"))
	w.stream.Restart(w.revision)
	continuous := w.id != "" // otherwise the check starts at the next ID
	for lines := bufio.NewReader(r.Body); ; {
		timeout.Reset(silence)
		line, err := lines.ReadString('\n')
		if err != nil {
			return err
		}
		observe(line)
		switch field, text, _ := strings.Cut(strings.TrimSpace(line), ": "); {
		case field == "event" && text == "stale":
			return errors.New("its node is stale")
		case field == "event" && (text == "reset" || text == "lost"):
			if promised.replays {
				check(w.name, history.Complete.Errorf("got %q, although the ring should reach back to %s", text, w.id))
			}
			continuous, w.stale = false, errMustRead
		case field == "data" && continuous:
			check(w.name, w.receive(text))
		case field == "id":
			must(fmt.Sscanf(text, "%d", &w.revision))
			if !continuous {
				w.stream.Restart(w.revision)
			}
			if missing := w.stream.Missing(); missing != nil && missing.Revision <= w.revision {
				check(w.name, history.Complete.Errorf("got the ID %s without %v", text, missing))
			}
			w.id, w.stale, continuous = text, nil, true
		}
	}
}

func (w *httpWatch) receive(data string) error {
	var change struct {
		Op, Key, Value string
		Revision       uint64
	}
	if err := json.Unmarshal([]byte(data), &change); err != nil || change.Key == "" {
		return err
	}
	op, _ := fanout.ParseOp(change.Op)
	return w.stream.Receive(&fanout.Event{Op: op, Key: change.Key, Value: []byte(change.Value), Revision: change.Revision})
}
