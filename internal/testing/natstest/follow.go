package natstest

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// Follower is the documented loop of follow requests. It uses none of the product's code.
type Follower struct {
	Conn     *nats.Conn
	Subject  string
	Patterns string
	Header   nats.Header       // of the next request
	Keys     map[string]string // the client's copy
	Resets   int
	t        testing.TB
}

// Follow returns a follower that has sent no request yet. headers are pairs of a name and a value.
func Follow(t testing.TB, conn *nats.Conn, subject, patterns string, headers ...string) *Follower {
	f := &Follower{t: t, Conn: conn, Subject: subject, Patterns: patterns, Keys: make(map[string]string)}
	f.Header = nats.Header{"Kv-Follow": {"2s"}, "Kv-Position": {""}}
	for i := 0; i < len(headers); i += 2 {
		f.Header.Set(headers[i], headers[i+1])
	}
	return f
}

// Request returns the next request.
func (f *Follower) Request() *nats.Msg {
	return &nats.Msg{Subject: f.Subject, Header: f.Header, Data: []byte(f.Patterns)}
}

// Step sends requests until one succeeds, and returns the result of [Follower.Apply] for its reply.
func (f *Follower) Step() (entries []string, whole bool) {
	f.t.Helper()
	for ctx, cause := wait.Bounded(f.t), ""; ; {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		m, err := f.Conn.RequestMsgWithContext(attempt, f.Request())
		cancel()
		if err != nil {
			cause = err.Error()
		} else if code := m.Header.Get(micro.ErrorCodeHeader); code == "" {
			return f.Apply(m)
		} else if cause = m.Header.Get(micro.ErrorHeader); code != "503" && code != "429" {
			f.t.Fatalf("a follow request failed with %s: %s", code, cause)
		}
		if !timing.Sleep(ctx, 20*time.Millisecond) {
			f.t.Fatalf("no follow request succeeded: %s", cause)
		}
	}
}

// Apply processes a reply. It returns its entries as "op key=value", after "reset" if it has one, and
// whether Keys is now a whole state.
func (f *Follower) Apply(m *nats.Msg) (entries []string, whole bool) {
	f.t.Helper()
	if m.Header.Get("Watch-Reset") == "true" {
		clear(f.Keys)
		f.Resets, entries = f.Resets+1, []string{"reset"}
	}
	for data := m.Data; len(data) > 0; {
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		fields := strings.Split(string(line), " ")
		if len(fields) != 6 {
			f.t.Fatalf("an entry starts with %.100q", line)
		}
		size, _ := strconv.Atoi(fields[4])
		op, key, value := fields[0], fields[5], string(rest[:size])
		switch data = rest[size+1:]; op {
		case "put":
			f.Keys[key] = value
		case "delete", "expire":
			delete(f.Keys, key)
		}
		entries = append(entries, fmt.Sprintf("%s %s=%s", op, key, value))
	}
	f.Header.Set("Kv-Position", m.Header.Get("Watch-Position"))
	return entries, m.Header.Get("Kv-Last") == "true"
}

// Next returns the entries up to the next whole state that any precede.
func (f *Follower) Next() (all []string) {
	f.t.Helper()
	for ctx := wait.Bounded(f.t); ctx.Err() == nil; {
		entries, whole := f.Step()
		if all = append(all, entries...); whole && len(all) > 0 {
			return all
		}
	}
	f.t.Fatalf("no whole state followed %.100q", all)
	return nil
}

// Want checks the next entries.
func (f *Follower) Want(want ...string) {
	f.t.Helper()
	var got []string
	for len(got) < len(want) {
		got = append(got, f.Next()...)
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		f.t.Fatalf("the follower got %.100q, want %.100q", got, want)
	}
}
