package keys

import (
	"reflect"
	"strings"
	"testing"
)

func TestSummarizeDiff(t *testing.T) {
	many := strings.Repeat
	for _, c := range []struct {
		before, after string
		want          diffSummary
	}{
		{"same", "same", diffSummary{}},
		{"text", "\x00", diffSummary{}},
		{"# header\n-- a\n", "# header\n++ \x1b\n", diffSummary{1, 1, []string{"--- a", `+++ \x1b`}}},
		{"a\nb\nc\nd\n", "e\n", diffSummary{4, 1, []string{"-a", "-b", "-c", "+e"}}},
		{many("é", 500) + "1", many("é", 500) + many("2", 500), diffSummary{1, 1, []string{
			"-…" + many("é", 30) + "1", "+…" + many("é", 30) + many("2", 69) + "…",
		}}},
	} {
		if got := summarizeDiff([]byte(c.before), []byte(c.after)); !reflect.DeepEqual(got, c.want) {
			t.Errorf("summarizeDiff(%.40q, %.40q) = %v, want %v", c.before, c.after, got, c.want)
		}
	}
}
