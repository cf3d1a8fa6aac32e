package show

import (
	"slices"
	"strings"
)

const (
	summaryLines = 3   // of each kind
	summaryWidth = 100 // characters of a line
	summaryLead  = 30  // characters that a shortened line keeps before its first difference
)

// DiffSummary is a short form of a diff.
type DiffSummary struct {
	Removed, Added int // lines; both are 0 for equal or binary values
	// Lines holds the first few removed and added lines with their signs, escaped as in [UnifiedDiff].
	// A long line is shortened to the part where it starts to differ.
	Lines []string
}

// SummarizeDiff returns the summary of a change.
func SummarizeDiff(before, after []byte) DiffSummary {
	var removed, added []string
	for line := range strings.SplitSeq(UnifiedDiff(before, after), "\n") {
		if text, ok := strings.CutPrefix(line, "-"); ok {
			removed = append(removed, text)
		} else if text, ok := strings.CutPrefix(line, "+"); ok {
			added = append(added, text)
		}
	}
	return DiffSummary{len(removed), len(added), slices.Concat(excerpts("-", removed, added), excerpts("+", added, removed))}
}

// excerpts returns the first lines, each shortened by comparing it with the line at the same index
// in others.
func excerpts(sign string, lines, others []string) (shown []string) {
	for i, text := range lines[:min(len(lines), summaryLines)] {
		line, common := []rune(text), 0
		if i < len(others) {
			for other := []rune(others[i]); common < min(len(line), len(other)) && line[common] == other[common]; {
				common++
			}
		}
		if common > summaryWidth-summaryLead {
			line = append([]rune("…"), line[common-summaryLead:]...)
		}
		if len(line) > summaryWidth {
			line = append(line[:summaryWidth], '…')
		}
		shown = append(shown, sign+string(line))
	}
	return shown
}
