package planner

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

func entriesOf(value string, keys ...string) map[string]keyfile.Entry {
	entries := make(map[string]keyfile.Entry)
	for _, key := range keys {
		entries[key] = keyfile.Entry{Key: key, Value: []byte(value)}
	}
	return entries
}

// The bytes that the client receives stand in for the steps of the node.
func TestImportDoesNotReadUnrelatedKeys(t *testing.T) {
	c, conn := clitest.ClientOf(t, clitest.StartNode(t).NATSURL())
	const others, valueBytes = 30_000, 100
	before, _ := c.Revision(t.Context())
	_, err := c.Import(t.Context(), func(yield func(nats.Operation, error) bool) {
		for i, r := 0, rand.NewChaCha8([32]byte{}); i < others; i++ {
			value := make([]byte, valueBytes)
			_, _ = r.Read(value) // so that chunks cannot be compressed
			if !yield(nats.Operation{Key: fmt.Sprint("app.cache.", i), Value: value}, nil) {
				return
			}
		}
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct {
		keys []string
		most uint64 // bytes; a list that is closed early has sent up to 1 MiB ahead
	}{
		"no common prefix":       {[]string{"color", "db.host"}, 10 << 10},
		"next to the other keys": {[]string{"app.a", "app.cache.new"}, 10 << 10},
		"above the other keys":   {[]string{"app.cache", "color"}, 10 << 10},
		"several requests":       {clitest.Numbered("k%d", protocol.MaxPatterns+1), others * valueBytes / 2},
	} {
		received := conn.Stats().InBytes
		d, err := compare(t.Context(), c, entriesOf("v", test.keys...), "", SkipTTL, show.NewProgress(io.Discard))
		if err == nil {
			err = d.requireUnchanged(t.Context(), c, before)
		}
		if err != nil || len(d.Changes) != len(test.keys) {
			t.Fatalf("%s: %v; want a change for each key", name, err)
		}
		if received = conn.Stats().InBytes - received; received > test.most {
			t.Errorf("%s: the comparison received %d bytes, want at most %d", name, received, test.most)
		}
	}
}

func TestLookupsCompareLikeAWholeList(t *testing.T) {
	c, _ := clitest.ClientOf(t, clitest.StartNode(t).NATSURL())
	r := rand.New(rand.NewPCG(1, 2))
	someKeys := func(prefix string, count int) (keys []string) {
		for range count {
			key := prefix
			for range 1 + r.IntN(3) {
				key += []string{"a.", "b.", "a", "*", " ", "%", "\u00a0", "\xff", "."}[r.IntN(9)]
			}
			keys = append(keys, key+"k")
		}
		return keys
	}
	clitest.PutAll(t, c, "old", slices.Concat(someKeys("", 80), someKeys("k.", 80), someKeys("a.k.", 80), []string{"a", "a.b", "b.a"}, clitest.Numbered("z.%d", 6000))...)
	for round := range 100 {
		keys := someKeys([]string{"", "a.", "k."}[round%3], 1+r.IntN(5))
		if round%50 == 0 {
			keys = append(keys, clitest.Numbered("z.%d.k", protocol.MaxPatterns+1)...)
		}
		wanted := entriesOf([]string{"old", "new", "{}"}[r.IntN(3)], keys...)
		got, err := compare(t.Context(), c, wanted, "", SkipTTL, show.NewProgress(io.Discard))
		want, wholeErr := compareWith(t.Context(), request.WholeLookup(c, request.CommonPattern(maps.Keys(wanted))), wanted, false, SkipTTL, math.MaxInt, show.NewProgress(io.Discard))
		if err != nil || wholeErr != nil {
			t.Fatal(err, wholeErr)
		}
		got.others, want.others = nil, nil // only a whole list has them
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("for %.5q:\ngot  %.20v\nwant %.20v", keys[:min(len(keys), 5)], *got, *want)
		}
	}
}

func TestLookupOfSeveralRequestsShowsOneRevision(t *testing.T) {
	n := clitest.StartNode(t)
	c, _ := clitest.ClientOf(t, n.NATSURL())
	keys := clitest.Numbered("k%04d", 2*protocol.MaxPatterns+1)
	first, last := keys[0], keys[len(keys)-1]
	for name, test := range map[string]struct {
		between func()
		want    error
	}{
		"an unrelated put": {func() { clitest.Put(t, n, "other", "v") }, nil},
		"a put":            {func() { clitest.Put(t, n, last, "new") }, request.ErrReadWhole},
		"a delete":         {func() { clitest.Delete(t, n, last) }, request.ErrReadWhole},
	} {
		clitest.PutAll(t, c, "v", first, last)
		want := n.Revision()
		got, err := request.NewLookup(c, ">", keys).ListAtOneRevision(t.Context(), func(old nats.Change) error {
			if old.Key == first {
				test.between()
			}
			return nil
		})
		if !errors.Is(err, test.want) || err == nil && got != want {
			t.Errorf("with %s between two requests: revision %d, %v; want %d, %v", name, got, err, want, test.want)
		}
	}
}

func TestImportKeepsAWriteAfterItsComparison(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	c, err := nats.Dial(t.Context(), n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, state := range []string{"absent", "present"} {
		d, err := compare(t.Context(), c, map[string]keyfile.Entry{"app.a": {Key: "app.a", Value: []byte("planned")}}, "", SkipTTL, show.NewProgress(io.Discard))
		if err == nil {
			err = d.requireUnchanged(t.Context(), c, d.Revision)
		}
		if err != nil {
			t.Fatal(err)
		}
		clitest.Put(t, n, "app.a", "hotfix")
		if _, err := c.Import(t.Context(), d.operations(), nil); !errors.Is(err, nats.ErrConflict) {
			t.Errorf("the key was %s: got %v; want a conflict", state, err)
		}
	}
}
