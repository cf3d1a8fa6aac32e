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

// httpWatch follows "Resume a watch" in docs/reference/http.md.
type httpWatch struct {
	name     string
	stream   *history.Stream
	id       string // the last one
	revision uint64 // of that ID
	stale    error
}

func (a *app) watchOverHTTP() {
	w := &httpWatch{name: a.name + "'s HTTP watch", stream: applied.Resumable(checked, 0), stale: errStarting}
	monitor(watcher{name: w.name, pattern: checked, limit: &promised.http, missing: w.stream.Missing, stale: func() error { return w.stale }})
	for i := a.index; ; i++ {
		w.stale = w.follow(members[i%len(members)])
		observe(w.name, w.stale)
		rest(500 * time.Millisecond)
	}
}

// follow reads from one node until it is time to switch, and returns why.
func (w *httpWatch) follow(m *member) error {
	w.stream.Restart(w.revision)
	continuous := w.id != "" // otherwise the check starts at the next ID
	return m.watch("match="+checked, w.id, func(field, text string) error {
		switch {
		case field == "event" && (text == "reset" || text == "lost"):
			if promised.replays {
				check(w.name, history.Complete.Errorf("got %q, although the ring should reach back to %s", text, w.id))
			}
			continuous, w.stale = false, errMustRead
		case field == "data" && continuous:
			if e := decodeChange(text); e != nil {
				awaitRecordOf(e)
				check(w.name, w.stream.Receive(e))
			}
		case field == "id":
			w.revision = revisionOfID(text)
			if !continuous {
				w.stream.Restart(w.revision)
			}
			if missing := w.stream.Missing(); missing != nil && missing.Revision <= w.revision {
				check(w.name, history.Complete.Errorf("got the ID %s without %v", text, missing))
			}
			w.id, w.stale, continuous = text, nil, true
		}
		return nil
	})
}

// watch passes each line of an HTTP watch to handle, until that fails or the node is stale or
// silent.
func (m *member) watch(query, lastID string, handle func(field, text string) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(2*time.Second, cancel)
	request := m.request(ctx, "GET", "/v1/watch?"+query, nil)
	request.Header.Set("Last-Event-ID", lastID)
	r, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return errors.New(r.Status)
	}
	silence := must(time.ParseDuration(r.Header.Get("Watch-Silence") + "s"))
	for lines := bufio.NewReader(r.Body); ; {
		timeout.Reset(silence)
		line, err := lines.ReadString('\n')
		if err != nil {
			return err
		}
		observe(line[:min(len(line), 200)])
		field, text, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if field == "event" && text == "stale" {
			return errors.New("its node is stale")
		}
		if err := handle(field, text); err != nil {
			return err
		}
	}
}

func revisionOfID(id string) (revision uint64) {
	must(fmt.Sscanf(id, "%d", &revision))
	return revision
}

// decodeChange returns nil for the data of any other event.
func decodeChange(data string) *fanout.Event {
	var change struct {
		Op, Key, Value string
		Revision       uint64
	}
	check("an HTTP watch", json.Unmarshal([]byte(data), &change))
	if change.Key == "" {
		return nil
	}
	op, _ := fanout.ParseOp(change.Op)
	return &fanout.Event{Op: op, Key: change.Key, Value: []byte(change.Value), Revision: change.Revision}
}
