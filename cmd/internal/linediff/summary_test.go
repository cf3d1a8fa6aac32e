package linediff

import (
	"reflect"
	"strings"
	"testing"
)

func TestSummarize(t *testing.T) {
	many := strings.Repeat
	for _, c := range []struct {
		before, after string
		want          Summary
	}{
		{"same", "same", Summary{}},
		{"text", "\x00", Summary{}},
		{"# header\n-- a\n", "# header\n++ \x1b\n", Summary{1, 1, []string{"--- a", `+++ \x1b`}}},
		{"a\nb\nc\nd\n", "e\n", Summary{4, 1, []string{"-a", "-b", "-c", "+e"}}},
		{many("é", 500) + "1", many("é", 500) + many("2", 500), Summary{1, 1, []string{
			"-…" + many("é", 30) + "1", "+…" + many("é", 30) + many("2", 69) + "…",
		}}},
	} {
		if got := Summarize([]byte(c.before), []byte(c.after)); !reflect.DeepEqual(got, c.want) {
			t.Errorf("Summarize(%.40q, %.40q) = %v, want %v", c.before, c.after, got, c.want)
		}
	}
}
