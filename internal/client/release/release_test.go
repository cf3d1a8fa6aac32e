package release

import "testing"

// TestClientNameIsPrintable: net/http rejects a User-Agent with a control character.
func TestClientNameIsPrintable(t *testing.T) {
	for _, c := range []struct{ program, host, want string }{
		{"api", "web-1", "api on web-1"},
		{"api", "web-1\r", "api on web-1"},
		{"api", "\r\n", "api on unknown"},
		{"a\npi", "web\x7f1", "a?pi on web?1"},
	} {
		if got, want := clientName(c.program, c.host), c.want+" ("+Version+")"; got != want {
			t.Errorf("clientName(%q, %q) = %q, want %q", c.program, c.host, got, want)
		}
	}
}
