package keyfile

import (
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/base/textfile"
)

// IsSequence reports whether a file has a list at its top, or several documents that are not empty.
// Keys cannot represent either. It returns false for invalid syntax, which [Codec.Decode] explains.
func (f Format) IsSequence(data []byte) bool {
	text, err := textfile.Decode(data)
	switch {
	case err != nil:
	case f == JSON:
		return document.IsJSONSequence(text)
	case f == YAML:
		return document.IsYAMLSequence(text)
	case f == Properties:
		return hasSpringDocuments(string(text))
	}
	return false
}

// hasSpringDocuments reports whether Spring's separator stands between two properties. Next to another
// comment, it is only a part of a banner.
func hasSpringDocuments(text string) bool {
	lines := strings.Split(newlines.Replace(text)+"\n", "\n")
	started, separated := false, false
	for i, line := range lines {
		switch trimmed := strings.TrimSpace(line); {
		case trimmed == "":
		case trimmed[0] != '#' && trimmed[0] != '!':
			if separated {
				return true
			}
			started = true
		case started && trimmed[1:] == "---" && line[0] == trimmed[0]:
			isBanner := strings.HasPrefix(lines[i-1], line[:1]) || strings.HasPrefix(lines[i+1], line[:1])
			separated = separated || !isBanner
		}
	}
	return false
}
