package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/textfile"
)

// configFile holds the values of a YAML file by flag. The environment takes precedence over the file.
// kong alone would do it the other way.
type configFile map[string]yaml.Node

func loadConfig(r io.Reader) (_ kong.Resolver, err error) {
	data, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	defer func() {
		if file, ok := r.(*os.File); ok && err != nil {
			err = fmt.Errorf("%s: %w", file.Name(), err)
		}
	}()
	if data, err = textfile.Decode(data); err != nil {
		return nil, err
	}
	documents := yaml.NewDecoder(bytes.NewReader(data))
	var document yaml.Node
	if err := documents.Decode(&document); errors.Is(err, io.EOF) {
		return configFile{}, nil
	} else if err != nil && bytes.ContainsRune(data, '\u00a0') {
		return nil, fmt.Errorf("%w; it has no-break spaces, as text from a web page does; replace them by blanks", err)
	} else if err != nil {
		return nil, err
	}
	if root := document.Content[0]; root.Kind != yaml.MappingNode && root.ShortTag() != "!!null" {
		return nil, errors.New("it is not a list of settings; write each on a line of its own, such as id: n1, with a blank after the colon")
	}
	var values configFile
	if err := document.Decode(&values); err != nil {
		return nil, misfit(err)
	}
	if err := documents.Decode(new(any)); !errors.Is(err, io.EOF) {
		return nil, errors.New("it has several YAML documents, but only one would be read; remove the line ---")
	}
	return values, nil
}

// Validate refuses keys that are not flags, so that a misspelt setting is noticed.
func (c configFile) Validate(app *kong.Application) error {
	var names []string
	for _, f := range app.Flags {
		if f.Name != "check" { // --check is not a setting
			names = append(names, f.Name)
		}
	}
	var wrong []error
	for _, key := range slices.Sorted(maps.Keys(c)) {
		switch meant := cli.Closest(key, names); {
		case key == "config":
			wrong = append(wrong, errors.New("the file of --config sets config; only one file is read"))
		case slices.Contains(names, key):
		case meant != "":
			wrong = append(wrong, fmt.Errorf("the file of --config has %q, which is not a flag; do you mean %q?", key, meant))
		default:
			wrong = append(wrong, fmt.Errorf("the file of --config has %q, which is not a flag", key))
		}
	}
	return errors.Join(wrong...)
}

// Resolve returns the value of a flag. kong calls it for each flag that is not on the command line.
func (c configFile) Resolve(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, name := range flag.Envs {
		if _, set := os.LookupEnv(name); set {
			return nil, nil
		}
	}
	value, ok := c[flag.Name]
	if !ok || value.ShortTag() == "!!null" {
		return nil, nil
	}
	switch flag.Target.Kind() {
	case reflect.String, reflect.Slice, reflect.Map, reflect.Bool:
		all, err := texts(&value, flag)
		return strings.Join(all, ","), err
	}
	value.Value = cli.Decimal(value.Value)
	var number any
	err := value.Decode(&number)
	return number, err
}

// texts returns a value as it is written, because YAML would read 012 as a number and 2026-11-29 as a
// date. Lists and maps become the items that the flag has on the command line.
func texts(value *yaml.Node, flag *kong.Flag) (all []string, err error) {
	kind := flag.Target.Kind()
	isList := kind != reflect.String || strings.HasSuffix(flag.PlaceHolder, ",...")
	switch {
	case value.Kind == yaml.AliasNode:
		return texts(value.Alias, flag)
	case value.Kind == yaml.ScalarNode:
		var text string
		err := value.Decode(&text)
		return []string{text}, err
	case value.Kind == yaml.MappingNode && kind == reflect.Map:
		var entries map[string]string
		if err := value.Decode(&entries); err != nil {
			return nil, misfit(err)
		}
		for _, key := range slices.Sorted(maps.Keys(entries)) {
			all = append(all, key+"="+entries[key])
		}
		return all, nil
	case value.Kind == yaml.SequenceNode && isList:
		for _, item := range value.Content {
			more, err := texts(item, flag)
			if err != nil {
				return nil, err
			}
			all = append(all, more...)
		}
		return all, nil
	}
	return nil, fmt.Errorf("line %d of the file of --config has a list or map; write %s: %s", value.Line, flag.Name, flag.PlaceHolder)
}

// misfit returns an error of the YAML decoder as one line. It names the lines of the file.
func misfit(err error) error {
	if several, ok := errors.AsType[*yaml.TypeError](err); ok {
		return errors.New(strings.Join(several.Errors, "; "))
	}
	return err
}
