package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/prometheus/procfs"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
)

const largeValueBytes = 1_000_000

// memoryLoads are put on one node, in this order. Each has size.count NATS clients, or three times
// as many over HTTP.
var memoryLoads = []struct {
	name string
	run  func(n *limitedNode, ctx context.Context, clients int) error
}{
	{"nats", (*limitedNode).writeOverNATS},
	{"http", (*limitedNode).writeOverHTTP},
	{"readers", (*limitedNode).readSlowly},
	{"restart", (*limitedNode).restartWithFullLog},
	{"restore", (*limitedNode).backUpAndRestore},
}

// peakMemory measures the peak memory of a node in a cgroup with that many MiB, whose store is 90%
// full. It needs Linux and root.
func peakMemory(mib int) *measure {
	m := &measure{name: fmt.Sprint("memory-", mib), group: "memory", full: size{samples: 3, count: 100}, tiny: size{samples: 1, count: 2}}
	limit := atMost(0.9 * float64(mib))
	if mib < 256 {
		limit = noGoal
	}
	for _, load := range memoryLoads {
		m.figures = append(m.figures, figure{m.name + "-" + load.name, "MiB", limit.and("no kill")})
	}
	m.run = func(ctx context.Context, e env, s size) ([]finding, error) {
		found := make([]finding, len(memoryLoads))
		for i := range found {
			found[i].compare = map[string]float64{}
		}
		for range s.samples {
			if err := sampleMemory(ctx, e, s, mib, found); err != nil {
				return nil, err
			}
		}
		return found, nil
	}
	return m
}

// sampleMemory adds a sample to the finding of each load. A kill counts as a peak at the limit.
func sampleMemory(ctx context.Context, e env, s size, mib int, found []finding) error {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	group, err := newCgroup(mib)
	if err != nil {
		return fmt.Errorf("limiting the memory needs Linux and root: %w", err)
	}
	defer os.Remove(group)
	p, err := startProcesses(ctx, e.dir, 1, func(dir string, _ int) ([]*member, error) {
		members, err := watchcastNodes(dir, 1)
		for _, m := range members {
			if e.tiny {
				m.addArgs("--max-data-bytes=12MiB", "--max-log-bytes=8MiB") // a tenth of the quota must hold a value
			}
			command := m.command
			m.command = func() *exec.Cmd {
				c := command()
				c.Path, c.Args = "/bin/sh", append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, group}, c.Args...)
				return c
			}
		}
		return members, err
	})
	if err != nil {
		return err
	}
	defer p.stop()
	n := &limitedNode{member: p.members[0], mib: mib, api: strings.TrimSuffix(p.members[0].health, "readyz") + "v1/", newest: map[int]ack{}}
	if err := n.putUntil(ctx, func(s node.Status) bool {
		n.keys++
		return s.Data.Bytes+largeValueBytes > s.Data.Limit/10*9
	}); err != nil {
		return err
	}
	for i, load := range memoryLoads {
		n.requests.Store(0)
		n.rejected.Store(0)
		before, pid := kills(group), strconv.Itoa(n.running.Process.Pid)
		err := os.WriteFile("/proc/"+pid+"/clear_refs", []byte("5"), 0) // resets the peak
		if err == nil {
			err = load.run(n, ctx, s.count)
		}
		peak, unknown := n.peak()
		killed := kills(group) - before
		if err = errors.Join(err, unknown); killed > 0 {
			peak, found[i].missed, err = float64(mib), true, n.restart(ctx)
		}
		for k := 0; k < n.keys && err == nil; k++ {
			err = n.readBack(ctx, k, true)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
		found[i].samples = append(found[i].samples, peak)
		found[i].compare["kills"] += float64(killed)
		found[i].compare["429s in %"] += 100 * float64(n.rejected.Load()) / float64(max(n.requests.Load(), 1)) / float64(s.samples)
	}
	return nil
}

// newCgroup creates a cgroup without swap, in version 1 or 2, and returns its directory.
func newCgroup(mib int) (string, error) {
	parent, limit, swap := "/sys/fs/cgroup", "memory.max", "memory.swap.max"
	if own, _ := os.ReadFile("/proc/self/cgroup"); bytes.Contains(own, []byte(":memory:")) {
		_, path, _ := strings.Cut(string(own), ":memory:")
		parent, limit, swap = parent+"/memory"+strings.Fields(path)[0], "memory.limit_in_bytes", "memory.swappiness"
	}
	dir, err := os.MkdirTemp(parent, "watchcast-bench-")
	if err != nil {
		return "", err
	}
	os.WriteFile(filepath.Join(dir, swap), []byte("0"), 0) // a kernel without swap lacks the file
	if err := os.WriteFile(filepath.Join(dir, limit), []byte(strconv.Itoa(mib<<20)), 0); err != nil {
		return "", errors.Join(err, os.Remove(dir))
	}
	return dir, nil
}

// kills returns how many processes of a cgroup were killed for lack of memory.
func kills(group string) (n int) {
	for _, file := range []string{"memory.oom_control", "memory.events"} { // of version 1 and 2
		text, _ := os.ReadFile(filepath.Join(group, file))
		if m := regexp.MustCompile(`oom_kill (\d+)`).FindSubmatch(text); m != nil {
			n, _ = strconv.Atoi(string(m[1]))
		}
	}
	return n
}

// limitedNode is a node whose keys, numbered from 0, have large values. Each value starts with the
// number of its write.
type limitedNode struct {
	*member
	mib  int
	api  string // URL of /v1/
	keys int

	writes, requests, rejected atomic.Uint64

	mu     sync.Mutex
	newest map[int]ack // by key
}

// ack is an acknowledged write.
type ack struct{ revision, number uint64 }

func largeValue(number uint64) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, number), largeValueBytes/8)
}

// peak returns the highest resident memory in MiB, which includes the binary.
func (n *limitedNode) peak() (float64, error) {
	p, err := procfs.NewProc(n.running.Process.Pid)
	if err != nil {
		return 0, err
	}
	s, err := p.NewStatus()
	return float64(s.VmHWM) / (1 << 20), err
}

func (n *limitedNode) restart(ctx context.Context) error {
	n.kill()
	n.wait()
	if err := n.start(); err != nil {
		return err
	}
	return n.ready(ctx)
}

var errRejected = errors.New("429")

// call sends an HTTP request, and returns the response if it has succeeded.
func (n *limitedNode) call(ctx context.Context, method, path string, body []byte, header http.Header) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, n.api+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header, request.Close = header, true
	r, err := http.DefaultTransport.RoundTrip(request)
	if err != nil || r.StatusCode < 300 {
		return r, err
	}
	defer r.Body.Close()
	if r.StatusCode == http.StatusTooManyRequests {
		return nil, errRejected
	}
	text, _ := io.ReadAll(r.Body)
	return nil, fmt.Errorf("%s %s: %s: %s", method, path, r.Status, text)
}

// fetch is like call, and returns the body and the revision in the ETag.
func (n *limitedNode) fetch(ctx context.Context, method, path string, body []byte, header http.Header) ([]byte, uint64, error) {
	r, err := n.call(ctx, method, path, body, header)
	if err != nil {
		return nil, 0, err
	}
	defer r.Body.Close()
	revision, _ := strconv.ParseUint(strings.Trim(r.Header.Get("ETag"), `"`), 10, 64) // 0 without one
	body, err = io.ReadAll(r.Body)
	return body, revision, err
}

// retry repeats a request while it is rejected, and counts the attempts.
func (n *limitedNode) retry(request func() error) error {
	for {
		n.requests.Add(1)
		if err := request(); !errors.Is(err, errRejected) {
			return err
		}
		n.rejected.Add(1)
		time.Sleep(250 * time.Millisecond)
	}
}

// write puts a new value, and reads it back.
func (n *limitedNode) write(ctx context.Context, k int, put func(key string, value []byte) (uint64, error)) error {
	a := ack{number: n.writes.Add(1)}
	value := largeValue(a.number)
	if err := n.retry(func() (err error) { a.revision, err = put(fmt.Sprint("large.", k), value); return err }); err != nil {
		return err
	}
	n.mu.Lock()
	if a.revision > n.newest[k].revision {
		n.newest[k] = a
	}
	n.mu.Unlock()
	return n.readBack(ctx, k, false)
}

// readBack checks that a key has its newest acknowledged write, or a later one. It reads the whole
// value, or only its number.
func (n *limitedNode) readBack(ctx context.Context, k int, whole bool) error {
	n.mu.Lock()
	a := n.newest[k]
	n.mu.Unlock()
	want, header := binary.BigEndian.AppendUint64(nil, a.number), http.Header{"Range": {"bytes=0-7"}}
	if whole {
		want, header = largeValue(a.number), http.Header{}
	}
	got, revision, err := n.fetch(ctx, http.MethodGet, fmt.Sprint("kv/large.", k), nil, header)
	if err == nil && (revision < a.revision || revision == a.revision && !bytes.Equal(got, want)) {
		return fmt.Errorf("key %d is at revision %d, and lacks the write that was acknowledged at %d", k, revision, a.revision)
	}
	return err
}

func (n *limitedNode) httpPut(ctx context.Context, k int) error {
	return n.write(ctx, k, func(key string, value []byte) (uint64, error) {
		_, revision, err := n.fetch(ctx, http.MethodPut, "kv/"+key, value, http.Header{})
		return revision, err
	})
}

// putUntil writes the keys in turn until done returns true for the status before a write.
func (n *limitedNode) putUntil(ctx context.Context, done func(node.Status) bool) error {
	for i := 0; ; i++ {
		var s node.Status
		text, _, err := n.fetch(ctx, http.MethodGet, "status", nil, http.Header{})
		if err == nil {
			err = json.Unmarshal(text, &s)
		}
		if err != nil {
			return err
		}
		last := done(s)
		if err := n.httpPut(ctx, i%n.keys); err != nil || last {
			return err
		}
	}
}

func (n *limitedNode) writeOverNATS(ctx context.Context, clients int) error {
	if n.mib < 256 { // the NATS server holds each upload whole, so 100 of them could not fit
		clients = min(clients, n.mib/4)
	}
	return inParallel(clients, clients, func(i int) error {
		c, err := natsgo.Connect(n.url, natsgo.NoReconnect())
		if err != nil {
			return err
		}
		defer c.Close()
		for j := 0; j < 4 && err == nil; j++ {
			err = n.write(ctx, (i+j*clients)%n.keys, func(key string, value []byte) (uint64, error) {
				reply, err := c.Request("kv.put."+key, value, memberReady)
				if err == nil {
					err = protocol.AnswerError(reply)
				}
				if errors.Is(err, &protocol.Error{Code: protocol.CodeBusy}) {
					return 0, errRejected
				} else if err != nil {
					return 0, err
				}
				return strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
			})
		}
		return err
	})
}

func (n *limitedNode) writeOverHTTP(ctx context.Context, clients int) error {
	return inParallel(3*clients, 3*clients, func(i int) error { return n.httpPut(ctx, i%n.keys) })
}

// readSlowly opens HTTP lists, HTTP watches and NATS lists that stop reading, and then overwrites
// all keys once.
func (n *limitedNode) readSlowly(ctx context.Context, clients int) error {
	open, closeAll := context.WithCancel(ctx)
	defer closeAll()
	c, err := natsgo.Connect(n.url, natsgo.NoReconnect())
	if err != nil {
		return err
	}
	defer c.Close()
	paths := slices.Repeat([]string{"kv?match=%3E", "watch?initial&match=%3E", "watch?match=%3E"}, clients)
	err = inParallel(len(paths), dialsAtOnce, func(i int) error {
		_, err := n.call(open, http.MethodGet, paths[i], nil, http.Header{})
		return err
	})
	for i := 0; i < clients && err == nil; i++ {
		err = n.retry(func() error {
			reply, err := c.RequestWithContext(ctx, "kv.list", []byte(">"))
			if err == nil && protocol.AnswerError(reply) != nil {
				return errRejected
			}
			return err
		})
	}
	for k := 0; k < n.keys && err == nil; k++ {
		err = n.httpPut(ctx, k)
	}
	return err
}

func (n *limitedNode) restartWithFullLog(ctx context.Context, _ int) error {
	if err := n.putUntil(ctx, func(s node.Status) bool {
		return s.Log.Weight > s.Log.Limit/5*4 && s.Log.Weight+largeValueBytes < s.Log.Limit
	}); err != nil {
		return err
	}
	return n.restart(ctx)
}

func (n *limitedNode) backUpAndRestore(ctx context.Context, _ int) error {
	backup, _, err := n.fetch(ctx, http.MethodGet, "backup", nil, http.Header{})
	if err == nil {
		_, _, err = n.fetch(ctx, http.MethodPut, "backup", backup, http.Header{})
	}
	return err
}
