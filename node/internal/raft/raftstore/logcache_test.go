package raftstore

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// countedLog counts how often each entry was read.
type countedLog struct {
	*raft.InmemStore
	read map[uint64]int
}

func (c *countedLog) GetLog(index uint64, l *raft.Log) error {
	c.read[index]++
	return c.InmemStore.GetLog(index, l)
}

// TestLogCacheKeepsTheNewest: entries of any size are read from memory, until later ones exceed
// either limit.
func TestLogCacheKeepsTheNewest(t *testing.T) {
	for size, cached := range map[int]uint64{1: cachedEntries, cachedBytes / 4: 4, cachedBytes + 1: 0} {
		store := &countedLog{raft.NewInmemStore(), make(map[uint64]int)}
		log := &logCache{LogStore: store}
		for _, l := range largeEntries(1, int(cached)+2, size) {
			if err := log.StoreLog(l); err != nil {
				t.Fatal(err)
			}
		}
		for index := uint64(1); index <= cached+2; index++ {
			var l raft.Log
			if err := log.GetLog(index, &l); err != nil || l.Index != index {
				t.Errorf("entry %d: index %d, %v", index, l.Index, err)
			}
		}
		if want := map[uint64]int{1: 1, 2: 1}; !maps.Equal(store.read, want) {
			t.Errorf("entries of %d bytes were read from the file %v times; want %v", size, store.read, want)
		}
	}
}

// TestLogCacheModel compares the log with a slice: each entry that is read must be the one that was
// stored last.
func TestLogCacheModel(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	rapid.Check(t, func(t *rapid.T) {
		log := &logCache{LogStore: raft.NewInmemStore()}
		var want []*raft.Log // want[0] has the index first
		first, stored := uint64(1), 0
		t.Repeat(map[string]func(*rapid.T){
			"store": func(t *rapid.T) {
				var logs []*raft.Log
				for range rapid.SampledFrom([]int{1, 3, cachedEntries}).Draw(t, "entries") {
					stored++
					data := fmt.Append(nil, stored)
					if rapid.IntRange(0, 9).Draw(t, "long") == 0 {
						data = append(data, make([]byte, 50_000)...)
					}
					logs = append(logs, &raft.Log{Index: first + uint64(len(want)+len(logs)), Term: 1, Data: data})
				}
				if err := log.StoreLogs(logs); err != nil {
					t.Fatal(err)
				}
				want = append(want, logs...)
			},
			"cut the end": func(t *rapid.T) {
				n := rapid.IntRange(0, len(want)).Draw(t, "left")
				if n == len(want) {
					return
				}
				if err := log.DeleteRange(first+uint64(n), first+uint64(len(want))-1); err != nil {
					t.Fatal(err)
				}
				want = slices.Clone(want[:n])
			},
			"cut the beginning": func(t *rapid.T) {
				n := rapid.IntRange(0, len(want)).Draw(t, "gone")
				if n == 0 {
					return
				}
				if err := log.DeleteRange(first, first+uint64(n)-1); err != nil {
					t.Fatal(err)
				}
				first += uint64(n)
				want = want[n:]
			},
			"": func(t *rapid.T) {
				for range min(len(want), 20) {
					i := rapid.IntRange(0, len(want)-1).Draw(t, "read")
					var l raft.Log
					if err := log.GetLog(first+uint64(i), &l); err != nil || l.Index != first+uint64(i) ||
						!bytes.Equal(l.Data, want[i].Data) {
						t.Fatalf("entry %d is %q, %v; want %.20q", first+uint64(i), l.Data, err, want[i].Data)
					}
				}
			},
		})
	})
}
