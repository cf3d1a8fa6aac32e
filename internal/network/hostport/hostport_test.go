package hostport

import "testing"

func TestComplete(t *testing.T) {
	for address, want := range map[string]string{
		"0.0.0.0": "0.0.0.0:4222", "n1": "n1:4222", "::": "[::]:4222", "[fd00::1]": "[fd00::1]:4222",
		"nats://localhost:4333": "localhost:4333", "nats://n1/": "n1:4222", "nats://[::1]": "[::1]:4222", "nats://:1": ":1",
	} {
		if got := Complete(address, NATSPort, "nats"); got != want {
			t.Errorf("Complete(%q) = %q, want %q", address, got, want)
		}
	}
	for _, address := range []string{"", "off", "4333", "70000", "n1:1", "a b", "a,b", "http://n1:1", "nats://", "nats://n1:1/path", "nats://user:secret@n1", "token@n1"} {
		if got := Complete(address, NATSPort, "nats"); got != address {
			t.Errorf("Complete(%q) = %q, want it unchanged", address, got)
		}
	}
}
