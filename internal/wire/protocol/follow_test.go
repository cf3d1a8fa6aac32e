package protocol

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// TestMalformedFollowPositionIsRejected: a field that was read as zero would skip or repeat changes.
func TestMalformedFollowPositionIsRejected(t *testing.T) {
	want := FollowPosition{Position: clusterid.At(7, "5f0c2a91"), Steps: 3, After: "app.a", Checksum: 0xab}
	if got, ok := ParseFollowPosition(want.String()); !ok || got != want {
		t.Fatalf("ParseFollowPosition(%q) = %+v, %v; want %+v", want, got, ok, want)
	}
	for field := 1; field <= 3; field++ {
		fields := strings.Split(want.String(), ".")
		fields[field] += "!"
		text := strings.Join(fields, ".")
		if got, ok := ParseFollowPosition(text); ok {
			t.Errorf("ParseFollowPosition(%q) = %+v, want it rejected", text, got)
		}
	}
}

// TestPurgedPreviousValueIsNotANewKey: without its entry, the receiver would take the change for a creation.
func TestPurgedPreviousValueIsNotANewKey(t *testing.T) {
	previous := Previous(&fanout.Event{Op: fanout.Put, Key: "k", PrevPurged: true})
	if previous == nil {
		t.Fatal("a purged value has no entry")
	}
	if got := JoinPrevious([]*fanout.Event{previous, {Op: fanout.Put, Key: "k"}}); len(got) != 1 || !got[0].PrevPurged {
		t.Errorf("the receiver gets %+v, want one change whose previous value was purged", got)
	}
}
