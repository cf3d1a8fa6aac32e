package hint

import (
	"strings"
	"testing"
)

func TestIPv6(t *testing.T) {
	for address, want := range map[string]string{
		"::1:8080": "[::1]:8080", "::1": "[::1]:PORT", ":::4222": "[::]:4222", "http://fd00::a:17001/path": "[fd00::a]:17001",
		"fe80::1%eth0:80": "[fe80::1%eth0]:80", "[::1]:x": "", "[::1]": "", "10.0.0.1:80": "", "a:b:c": "", "": "",
	} {
		if _, got, _ := strings.Cut(IPv6(address), "as in "); got != want {
			t.Errorf("the suggestion for %q is %q, want %q", address, got, want)
		}
	}
}
