package batches

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

var errRejected = errors.New("rejected")

// puts returns an operation for each letter of keys.
func puts(keys string) (operations []protocol.Operation) {
	for _, key := range keys {
		operations = append(operations, protocol.Operation{Key: string(key)})
	}
	return operations
}

func TestWriteRetries(t *testing.T) {
	tooLong := func(keys string) bool { return len(keys) > 2 }
	hasD := func(keys string) bool { return strings.Contains(keys, "d") }
	for _, c := range []struct {
		retry   Retry
		rejects func(keys string) bool
		sent    string
		written int
		err     error
	}{
		{Never, hasD, "abcde", 0, errRejected},
		{InHalves, tooLong, "abcde abc ab c de", 5, nil},
		{InHalves, hasD, "abcde abc de d", 3, errRejected},
		{OneByOne, tooLong, "abcde a b c d e", 5, nil},
		{OneByOne, hasD, "abcde a b c d", 3, errRejected},
	} {
		var sent []string
		written, err := Write(puts("abcde"), func(batch []protocol.Operation) (Retry, error) {
			keys := ""
			for _, o := range batch {
				keys += o.Key
			}
			sent = append(sent, keys)
			if c.rejects(keys) {
				return c.retry, errRejected
			}
			return Never, nil
		})
		got := strings.Join(sent, " ")
		if got != c.sent || written != c.written || !errors.Is(err, c.err) {
			t.Errorf("Write sent %q and returned %d, %v; want %q and %d, %v", got, written, err, c.sent, c.written, c.err)
		}
	}
}

func TestStreamSplits(t *testing.T) {
	var many []protocol.Operation
	for i := range protocol.MaxOperations + 1 {
		many = append(many, protocol.Operation{Key: strconv.Itoa(i)})
	}
	large := puts("abcd")
	large[0].Value, large[1].Value = make([]byte, 2*MaxBytes), make([]byte, MaxBytes-2)
	for _, c := range []struct {
		name       string
		operations []protocol.Operation
		err        error // follows the operations
		progress   []int
		written    int
	}{
		{"nothing", nil, nil, nil, 0},
		{"count", many, nil, []int{protocol.MaxOperations, len(many)}, len(many)},
		{"bytes", large, nil, []int{1, 3, 4}, 4},
		{"duplicate keys", puts("abab"), nil, []int{2, 4}, 4},
		{"failing source", puts("abab"), errRejected, []int{2}, 2},
	} {
		source := func(yield func(protocol.Operation, error) bool) {
			for _, o := range c.operations {
				yield(o, nil)
			}
			if c.err != nil {
				yield(protocol.Operation{}, c.err)
			}
		}
		var progress []int
		accept := func([]protocol.Operation) (Retry, error) { return Never, nil }
		written, err := Stream(source, accept, func(n int) { progress = append(progress, n) })
		if written != c.written || !errors.Is(err, c.err) || !slices.Equal(progress, c.progress) {
			t.Errorf("%s: Stream returned %d, %v with progress %v; want %d, %v with %v",
				c.name, written, err, progress, c.written, c.err, c.progress)
		}
	}
}

// TestUnordered checks that no more batches overlap than fit a watcher's default buffer, and that
// the count is exact after an error.
func TestUnordered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rejected := errors.New("rejected")
		var mu sync.Mutex
		var inFlight, most, applied int
		written, err := Unordered(func(yield func(protocol.Operation, error) bool) {
			for i := 0; yield(protocol.Operation{Key: strconv.Itoa(i)}, nil); {
				i++
			}
		}, func(batch []protocol.Operation) (Retry, error) {
			mu.Lock()
			inFlight++
			most = max(most, inFlight)
			mu.Unlock()
			time.Sleep(time.Second) // of the test's own clock
			mu.Lock()
			defer mu.Unlock()
			inFlight--
			if batch[0].Key == strconv.Itoa(10*LongPart) {
				return Never, rejected
			}
			applied += len(batch)
			return Never, nil
		})
		if written != applied || !errors.Is(err, rejected) || most != 3 || inFlight != 0 {
			t.Errorf("Unordered() = %d, %v with up to %d batches in flight and %d left; want %d, %v, 3 and 0",
				written, err, most, inFlight, applied, rejected)
		}
	})
}

func TestRejectedLongPartIsSentInFullBatches(t *testing.T) {
	var lengths []int
	written, err := Unordered(func(yield func(protocol.Operation, error) bool) {
		for i := 0; i <= LongPart && yield(protocol.Operation{Key: strconv.Itoa(i)}, nil); {
			i++
		}
	}, func(batch []protocol.Operation) (Retry, error) {
		if lengths = append(lengths, len(batch)); len(batch) == LongPart {
			return InHalves, errRejected
		}
		return Never, nil
	})
	want := slices.Concat([]int{LongPart}, slices.Repeat([]int{protocol.MaxOperations}, LongPart/protocol.MaxOperations), []int{1})
	if written != LongPart+1 || err != nil || !slices.Equal(lengths, want) {
		t.Errorf("Unordered() = %d, %v in batches of %v; want %d, nil and %v", written, err, lengths, LongPart+1, want)
	}
}
