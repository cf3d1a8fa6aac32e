package nats

import "testing"

func TestTLSNameOfDiscoveredServer(t *testing.T) {
	t.Parallel()
	servers := []string{"192.0.2.1:4222", "tls://u:p@a.example:4222", "b.example"}
	for address, want := range map[string]string{
		"192.0.2.1:4222": "192.0.2.1",
		"b.example:4222": "b.example",
		"192.0.2.9:4222": "a.example",
		"c.example:4222": "c.example",
	} {
		if got := tlsName(address, servers); got != want {
			t.Errorf("tlsName(%s) = %s, want %s", address, got, want)
		}
	}
}
