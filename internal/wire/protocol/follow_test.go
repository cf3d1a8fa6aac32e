package protocol

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// TestMalformedFollowPositionIsRejected: a field that was read as zero would skip or repeat changes.
func TestMalformedFollowPositionIsRejected(t *testing.T) {
	want := FollowPosition{Position: clusterid.At(7, "5f0c2a91"), Steps: 3, After: strings.Repeat("k", shortKeyBytes+1)}.Shortened()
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

// TestContradictoryFollowPositionIsRejected: each field is valid alone, but no node sends them together.
func TestContradictoryFollowPositionIsRejected(t *testing.T) {
	start := strings.Repeat("k", shortKeyBytes)
	for name, p := range map[string]FollowPosition{
		"a checksum without a key":    {Steps: 1, Checksum: 1},
		"only a checksum":             {Checksum: 1},
		"a checksum with a short key": {After: start[1:], Checksum: 1},
		"a checksum with a long key":  {After: start + "k", Checksum: 1},
		"a checksum that no key has":  {After: start, Checksum: 2},
		"a key above the limit":       {After: strings.Repeat("k", fanout.MaxKeyBytes+1)},
	} {
		text := fmt.Sprintf("part.%d.%x.%s.7", p.Steps, p.Checksum, base64.RawURLEncoding.EncodeToString([]byte(p.After)))
		if _, ok := ParseFollowPosition(text); ok {
			t.Errorf("%s: ParseFollowPosition(%.40q) succeeded", name, text)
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
