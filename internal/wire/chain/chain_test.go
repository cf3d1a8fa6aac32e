package chain

import "testing"

func TestHeader(t *testing.T) {
	links := []Link{{After: 41, Events: 3}, {After: 40, Events: 2}, {Events: 1}}
	var header []byte
	for _, l := range links {
		header = l.Append(header, 3)
	}
	if want := "41 40/2 0/1"; string(header) != want {
		t.Fatalf("the header is %q, want %q", header, want)
	}
	for tokens, want := range append(links, Link{}) {
		if got := Parse(string(header), tokens, 42, 3); got != want {
			t.Errorf("the link for %d tokens is %v, want %v", tokens, got, want)
		}
	}
	for _, malformed := range []string{"", " 1", "x", "-1", "42", "1/", "1/0", "1/4", "/1", "1/1/1", "18446744073709551616"} {
		if got := Parse(malformed, 0, 42, 3); got.Known() {
			t.Errorf("Parse(%q) = %v, want an unknown link", malformed, got)
		}
	}
}
