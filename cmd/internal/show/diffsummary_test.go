package show

import (
	"reflect"
	"strings"
	"testing"
)

func TestSummarizeDiff(t *testing.T) {
	many := strings.Repeat
	for _, c := range []struct {
		before, after string
		want          DiffSummary
	}{
		{"same", "same", DiffSummary{}},
		{"text", "\x00", DiffSummary{}},
		{"# header\n-- a\n", "# header\n++ \x1b\n", DiffSummary{1, 1, []string{"--- a", `+++ \x1b`}}},
		{"a\nb\nc\nd\n", "e\n", DiffSummary{4, 1, []string{"-a", "-b", "-c", "+e"}}},
		{many("é", 500) + "1", many("é", 500) + many("2", 500), DiffSummary{1, 1, []string{
			"-…" + many("é", 30) + "1", "+…" + many("é", 30) + many("2", 69) + "…",
		}}},
	} {
		if got := SummarizeDiff([]byte(c.before), []byte(c.after)); !reflect.DeepEqual(got, c.want) {
			t.Errorf("summarizeDiff(%.40q, %.40q) = %v, want %v", c.before, c.after, got, c.want)
		}
	}
}
