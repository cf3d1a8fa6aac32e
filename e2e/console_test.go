//go:build cli || docker

package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The parts of a session that a page shows.
var (
	session = regexp.MustCompile("(?ms)^ *```console\n(.*?)^ *```$")
	prompt  = regexp.MustCompile(`(?m)^ *\$ `)
	remark  = regexp.MustCompile(`(?m)  +# .*$`)
	number  = regexp.MustCompile(`[0-9a-f]*[0-9][0-9a-f]*`)
)

// readPage returns a file, given its path from the root of the repository.
func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// cutCommand returns a step's command and its output. The command continues after a backslash and
// within quotes.
func cutCommand(step string) (command, printed string) {
	lines := strings.SplitAfter(remark.ReplaceAllString(step, ""), "\n")
	for i, line := range lines {
		command += line
		if strings.Count(command, "'")%2 == 0 && !strings.HasSuffix(command, "\\\n") {
			return strings.TrimSpace(command), strings.Join(lines[i+1:], "")
		}
	}
	return command, ""
}

// wanted returns a pattern for lines that are printed in this order, possibly with others between
// them.
func wanted(printed string) string {
	var lines []string
	for line := range strings.Lines(printed) {
		if line = strings.TrimSpace(line); line != "" {
			line = number.ReplaceAllString(regexp.QuoteMeta(line), "[0-9a-f]+")
			lines = append(lines, strings.ReplaceAll(line, "…", ".*"))
		}
	}
	return "(?s)" + strings.Join(lines, ".*")
}
