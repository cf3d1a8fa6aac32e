package typed

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"
)

// TestDecodeAcceptsTheNewlineOfEcho: only a string keeps it, and a wrong value is still rejected.
func TestDecodeAcceptsTheNewlineOfEcho(t *testing.T) {
	type settings struct {
		Timeout time.Duration
		Level   slog.Level
		Address netip.Addr
		Text    string
	}
	var root Node
	for key, value := range map[string]string{"timeout": "30s\n", "level": "warn\r\n", "address": "::1\n", "text": "hello\n"} {
		root.At(key).Set([]byte(value))
	}
	var got settings
	want := settings{30 * time.Second, slog.LevelWarn, netip.IPv6Loopback(), "hello\n"}
	if err := root.Decode(&got); err != nil || got != want {
		t.Errorf("decoded %+v, %v; want %+v", got, err, want)
	}
	for key, value := range map[string]string{"timeout": "30\n", "level": "loud\n", "address": "\n"} {
		var wrong Node
		wrong.At(key).Set([]byte(value))
		if wrong.Decode(&got) == nil {
			t.Errorf("%q was accepted as the %s", value, key)
		}
	}
}
