package sealing

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/watchcast/watchcast/internal/base/textfile"
)

// ReadKeys returns the keys in a file of identities or of recipients. parse is age's function for
// such a file, and kind completes the phrase "is not" in an error. No error quotes a line or a
// misplaced key, as age's own may.
func ReadKeys[Key any](path, kind string, parse func(io.Reader) ([]Key, error)) (keys []Key, _ error) {
	if strings.Contains(strings.ToUpper(path), "AGE-SECRET-KEY-") {
		return nil, errors.New("this is a private key; pass the path of a file")
	}
	text, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		line, _, _ = strings.Cut(line, "#") // an appended file's first comment may continue the last line
		if line = strings.TrimSpace(strings.Trim(line, "\ufeff")); line == "" {
			continue
		}
		parsed, err := parse(strings.NewReader(line))
		if err != nil {
			return nil, fmt.Errorf("line %d of %s is not %s", i+1, path, kind)
		}
		keys = append(keys, parsed...)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s contains no key; add %s", path, kind)
	}
	return keys, nil
}
