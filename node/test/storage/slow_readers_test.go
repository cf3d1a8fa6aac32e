package storage_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func liveHeap() int {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestWaitingReadersHoldNoLargeValue counts the bytes of the heap, so it does not run in parallel.
func TestWaitingReadersHoldNoLargeValue(t *testing.T) {
	const readers = 30
	c := clustertest.SingleInMemory(t)
	clustertest.WithHTTP(&c)
	n := clustertest.StartReady(t, c)
	first := clustertest.Put(t, n, "k.0", "small")
	for i := range readers { // each byte takes six in JSON, so one value fills the sockets' buffers
		clustertest.Put(t, n, fmt.Sprint("k.", i+1), strings.Repeat("\x01", len(megabyte)))
	}
	overHTTP := func(path func(i int) string) func(*testing.T, int) {
		return func(t *testing.T, i int) {
			conn, err := net.Dial("tcp", strings.TrimPrefix(n.HTTPURL(), "http://"))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			conn.(*net.TCPConn).SetReadBuffer(64 << 10)
			fmt.Fprintf(conn, "GET /v1/%s HTTP/1.1\r\nHost: localhost\r\n\r\n", path(i))
			r, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err == nil {
				_, err = io.CopyN(io.Discard, r.Body, 10_000)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	conn := clustertest.Connect(t, n.NATSURL(), natsgo.SyncQueueLen(8))
	overNATS := func(subject string, header natsgo.Header) func(*testing.T, int) {
		header.Set(protocol.HeaderEncoding, string(protocol.Binary))
		return func(t *testing.T, _ int) {
			chunks, err := conn.SubscribeSync(natsgo.NewInbox())
			if err == nil {
				err = conn.PublishMsg(&natsgo.Msg{Subject: subject, Reply: chunks.Subject, Header: header, Data: []byte("k.>")})
			}
			for size := 0; size < len(megabyte) && err == nil; {
				var m *natsgo.Msg
				if m, err = chunks.NextMsg(wait.Timeout); err == nil {
					size, err = len(m.Data), protocol.AnswerError(m)
				}
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, open := range map[string]func(*testing.T, int){
		"HTTP list":          overHTTP(func(int) string { return "kv?match=k.%3E" }),
		"HTTP initial watch": overHTTP(func(int) string { return "watch?initial&match=k.%3E" }),
		"HTTP changes":       overHTTP(func(i int) string { return fmt.Sprint("watch?match=k.%3E&lastEventId=", first+uint64(i)) }),
		"NATS list":          overNATS("kv.list", natsgo.Header{}),
		"NATS replay":        overNATS("kv.since", natsgo.Header{protocol.HeaderSince: {fmt.Sprint(first)}, protocol.HeaderReplay: {"true"}}),
	} {
		t.Run(name, func(t *testing.T) {
			before := liveHeap()
			for i := range readers {
				open(t, i)
			}
			limit := readers * len(megabyte) / 2
			if name == "HTTP changes" {
				limit += 128 * 144 << 10 // the cache of pieces that all streams share
			}
			if grown := liveHeap() - before; grown > limit {
				t.Errorf("%d waiting readers hold %d bytes; want at most %d", readers, grown, limit)
			}
		})
	}
}
