package show

import (
	"strings"
	"testing"
)

func TestUnifiedDiff(t *testing.T) {
	long := strings.Repeat("same\n", 100)
	for name, c := range map[string]struct{ before, after, want string }{
		"equal":         {"a", "a", ""},
		"one line":      {"blue", "green", "@@ -1 +1 @@\n-blue\n+green\n"},
		"created":       {"", "new", "@@ -0,0 +1 @@\n+new\n"},
		"deleted":       {"old", "", "@@ -1 +0,0 @@\n-old\n"},
		"late change":   {long + "return\n", long + "retrun\n", "@@ -98,4 +98,4 @@\n same\n same\n same\n-return\n+retrun\n"},
		"newline added": {"a", "a\n", "@@ -1 +1 @@\n-a\n\\ No newline at end of file\n+a\n"},
		"control":       {"a", "\x1b[2J\r\tb", "@@ -1 +1 @@\n-a\n+\\x1b[2J\\r\tb\n"},
		"binary":        {"a", "\xff\x00", "Binary values differ: 1 bytes before, 2 after\n"},
	} {
		if got := UnifiedDiff([]byte(c.before), []byte(c.after)); got != c.want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, c.want)
		}
	}
}
