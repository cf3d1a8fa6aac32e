// Package overlay builds a program against edited copies of source files, through go build
// -overlay. It changes neither Go's installation nor the checkout.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Edit replaces text that occurs exactly once in a file. In With, § stands for that text. An edit
// without Find adds a file.
type Edit struct{ File, Find, With string }

// Overlay holds the new contents of files, by absolute path.
type Overlay map[string]string

// Apply edits the files under root. It fails if one no longer has the text that an edit expects.
func (o Overlay) Apply(root string, edits ...Edit) error {
	for _, e := range edits {
		path := filepath.Join(root, e.File)
		if e.Find == "" {
			o[path] = e.With
			continue
		}
		if o[path] == "" {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			o[path] = string(text)
		}
		if n := strings.Count(o[path], e.Find); n != 1 {
			return fmt.Errorf("%s contains %q %d times instead of once", e.File, e.Find, n)
		}
		o[path] = strings.Replace(o[path], e.Find, strings.ReplaceAll(e.With, "§", e.Find), 1)
	}
	return nil
}

// Write stores the copies in dir, and returns the argument for go build -overlay.
func (o Overlay) Write(dir string) (string, error) {
	copies := make(map[string]string)
	for path, text := range o {
		copies[path] = filepath.Join(dir, fmt.Sprintf("%d-%s", len(copies), filepath.Base(path)))
		if err := os.WriteFile(copies[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	index, err := json.Marshal(map[string]any{"Replace": copies})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, index, 0o600)
}
