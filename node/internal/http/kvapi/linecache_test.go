package kvapi

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http/httputil"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Streams take turns, so one may have sent an import and its revert before the next starts.
func TestLargeBatchesAreEncodedOnce(t *testing.T) {
	var c lineCache
	encode := func(e *fanout.Event) *byte { return &c.nextPiece(e, new(lineOf(e).pieces()))[0] }
	for round := range uint64(2) {
		sent := make(map[*fanout.Event]*byte)
		for revision := 2*round + 1; revision <= 2*round+2; revision++ {
			for i := range uint32(protocol.MaxLargeOperations) {
				e := &fanout.Event{Op: fanout.Put, Key: "k", Revision: revision, Batch: i, BatchSize: protocol.MaxLargeOperations}
				sent[e] = encode(e)
			}
		}
		for e, text := range sent {
			if encode(e) != text {
				t.Fatalf("change %d of revision %d was encoded again", e.Batch, e.Revision)
			}
		}
	}
}

// TestSlowStreamsHoldFewWholeLines: streams share a large change and send it with one write. While
// slow clients hold all whole lines, other changes still arrive, in pieces.
func TestSlowStreamsHoldFewWholeLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, perKey = maxWholeLines + 2, 2
		store, _, l := serve(t, keys*perKey)
		var conns [keys][perKey]net.Conn
		for key := range conns {
			for i := range perKey {
				conn, r := l.watch(t, fmt.Sprint("match=k", key))
				if _, err := r.ReadString('\n'); err != nil { // the position
					t.Fatal(err)
				}
				conns[key][i] = conn
			}
		}
		value := func(key int) string { return strings.Repeat(fmt.Sprint(key), 200_000) }
		put := func(key int) {
			store.put(fmt.Sprint("k", key), value(key))
			synctest.Wait()
		}
		receive := func(key int, wantWhole bool) {
			t.Helper()
			for _, conn := range conns[key] {
				event, largest := readEvent(t, conn)
				if !strings.HasPrefix(event, "data: {") || !strings.Contains(event, `"value":"`+value(key)+`"`) {
					t.Fatalf("k%d: the event %.60q does not contain the value", key, event)
				}
				if whole := largest > 2*sendBytes; whole != wantWhole {
					t.Errorf("k%d: the largest write has %d bytes; sent whole = %v, want %v", key, largest, whole, wantWhole)
				}
			}
			synctest.Wait()
		}
		for key := range keys {
			put(key)
		}
		receive(keys-1, false)
		receive(1, true)
		for _, conn := range conns[2] {
			conn.Close()
		}
		synctest.Wait()
		put(1) // these two take the lines that were sent and abandoned
		put(keys - 1)
		receive(1, true)
		receive(keys-1, true)
		receive(0, true)
		receive(keys-2, false)
	})
}

// TestSharedLinesOfOneBatch: each key gets its own line, also where the length of the value or of
// the line decides how it is sent.
func TestSharedLinesOfOneBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 1)
		conn, r := l.watch(t, "match=*")
		if _, err := r.ReadString('\n'); err != nil { // the position
			t.Fatal(err)
		}
		var want []byte
		fills := []byte{'a', 0xff, 0}
		for i, b := range fills {
			e := &fanout.Event{
				Op: fanout.Put, Key: fmt.Sprint("k", i), Value: bytes.Repeat([]byte{b}, pieceBytes+1),
				Revision: 1, Batch: uint32(i), BatchSize: uint32(len(fills)),
			}
			store.ring.Push(e)
			want = append(want, "data: "...)
			for p := lineOf(e).pieces(); p.left(); {
				want = p.appendNext(want)
			}
			want = append(want, '\n')
		}
		store.ring.Flush()
		if got, _ := readEvent(t, conn); !strings.HasPrefix(got, string(want)) {
			t.Errorf("the stream's %d bytes do not start with the %d bytes of the batch", len(got), len(want))
		}
		synctest.Wait()
		shared := 0
		for _, line := range h.streams.lines.whole {
			if line.text != nil {
				shared++
			}
		}
		if shared != len(fills) {
			t.Errorf("%d lines are shared, want %d", shared, len(fills))
		}
	})
}

// readEvent returns the text on a pipe through the next ID, and the size of the server's largest
// write.
func readEvent(t *testing.T, conn net.Conn) (event string, largest int) {
	t.Helper()
	var chunks []byte
	for b := make([]byte, 1<<20); !bytes.HasSuffix(chunks, []byte("\n\r\n")) || !bytes.Contains(chunks, []byte("id: ")); {
		n, err := conn.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		chunks, largest = append(chunks, b[:n]...), max(largest, n)
	}
	text, err := io.ReadAll(httputil.NewChunkedReader(bytes.NewReader(append(chunks, "0\r\n"...))))
	if err != nil {
		t.Fatal(err)
	}
	return string(text), largest
}

// TestHeavilyEscapedLinesAreNotKept: control characters take six bytes each in JSON, whereas base64
// adds only a third.
func TestHeavilyEscapedLinesAreNotKept(t *testing.T) {
	const size = 1 << 20
	var c lineCache
	borrow := func(revision uint64, b byte) *wholeLine {
		e := &fanout.Event{Op: fanout.Put, Key: "k", Revision: revision, Value: bytes.Repeat([]byte{b}, size)}
		return c.borrow(e, lineOf(e).pieces())
	}
	for revision := range uint64(maxWholeLines) {
		if l := borrow(revision, 0x01); l != nil {
			t.Fatalf("kept %d bytes for a value of %d", len(l.text), size)
		}
	}
	if borrow(maxWholeLines, 0xff) == nil {
		t.Error("a binary value got no whole line")
	}
}
