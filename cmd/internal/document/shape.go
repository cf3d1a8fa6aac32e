package document

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"

	"go.yaml.in/yaml/v4"
)

// IsYAMLSequence reports whether valid YAML is a list, or has several documents that are not empty.
// It accepts contents that [ParseYAML] rejects, such as tags.
func IsYAMLSequence(data []byte) bool {
	if countYAML(data) != nil {
		return false
	}
	decoder := yaml.NewDecoder(bytes.NewReader(version12.ReplaceAll(data, []byte("${1}1"))))
	documents, isList := 0, false
	for {
		var document yaml.Node
		if err := decoder.Decode(&document); err != nil {
			return errors.Is(err, io.EOF) && (documents > 1 || isList)
		}
		if root := document.Content[0]; root.ShortTag() != "!!null" {
			documents, isList = documents+1, root.Kind == yaml.SequenceNode
		}
	}
}

// IsJSONSequence reports whether data is a list or several values, in the syntax of [ParseJSON].
func IsJSONSequence(data []byte) bool {
	data = bytes.TrimSpace(standardize(data))
	decoder := json.NewDecoder(bytes.NewReader(data))
	for values := 0; ; values++ {
		if err := decoder.Decode(new(json.RawMessage)); err != nil {
			return errors.Is(err, io.EOF) && (values > 1 || bytes.HasPrefix(data, []byte("[")))
		}
	}
}
