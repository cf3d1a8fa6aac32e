package admin

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/base/redact"
	"github.com/watchcast/watchcast/internal/base/textfile"
)

// ConfigFile holds a YAML file's values by flag name. The environment takes precedence over the
// file, which is the reverse of kong's default.
type ConfigFile map[string]document.Node

// maxConfigBytes prevents reading all of a wrong file, such as a backup or a device.
const maxConfigBytes = 1 << 20

// LoadConfig reads a node's config file.
func LoadConfig(r io.Reader) (_ kong.Resolver, err error) {
	data, err := io.ReadAll(io.LimitReader(r, maxConfigBytes+1))
	if err != nil {
		return nil, err
	}
	defer func() {
		if file, ok := r.(*os.File); ok && err != nil {
			err = fmt.Errorf("%s: %w", file.Name(), err)
		}
	}()
	if len(data) > maxConfigBytes {
		return nil, fmt.Errorf("it is larger than %d MiB; check that this is the config file", maxConfigBytes>>20)
	}
	if data, err = textfile.Decode(data); err != nil {
		return nil, err
	}
	documents, err := document.ParseYAML(data)
	switch {
	case err != nil:
		return nil, err
	case len(documents) == 0:
		return ConfigFile{}, nil
	case len(documents) > 1:
		return nil, errors.New("it contains several YAML documents, but only one would be read; remove the --- line")
	case documents[0].Kind != document.Map:
		return nil, errors.New("it is not a map of options; write one per line, such as id: n1, with a space after the colon")
	}
	values := make(ConfigFile)
	for _, m := range documents[0].Children {
		values[m.Name] = m
	}
	return values, nil
}

// Sets reports whether the file has a value for a flag.
func (c ConfigFile) Sets(flag string) bool {
	value, ok := c[flag]
	return ok && value.Kind != document.Null
}

// HoldsSecret reports whether the file contains the cluster secret, or a URL with credentials. That
// does not depend on whether a flag or a variable overrides them.
func (c ConfigFile) HoldsSecret() bool {
	hasLogin := func(n document.Node) bool { return strings.Contains(n.Text, "@") }
	for _, flag := range []string{"nats-url", "nats-publisher-url", "join"} {
		if hasLogin(c[flag]) || slices.ContainsFunc(c[flag].Children, hasLogin) {
			return true
		}
	}
	return c.Sets("cluster-secret") && c["cluster-secret"].Text != ""
}

// Validate rejects keys that are not flags, so that a misspelled setting is noticed.
func (c ConfigFile) Validate(app *kong.Application) error {
	var names []string
	for _, f := range app.Flags {
		if f.Name != "check" { // --check is not a setting
			names = append(names, f.Name)
		}
	}
	var problems []error
	for _, key := range slices.Sorted(maps.Keys(c)) {
		switch meant := cli.Closest(key, names); {
		case key == "config":
			problems = append(problems, errors.New("the --config file sets config; only one file is read"))
		case slices.Contains(names, key):
		case !redact.IsName(key) && len(key) > len(meant)+2: // not just a typo, but perhaps cluster-secret:VALUE, without a space
			problems = append(problems, fmt.Errorf("the --config file contains a name in line %d that is not a flag; write name: value, with a space after the colon", c[key].Line))
		case meant != "":
			problems = append(problems, fmt.Errorf("the --config file contains %q, which is not a flag; did you mean %q?", key, meant))
		default:
			problems = append(problems, fmt.Errorf("the --config file contains %q, which is not a flag", key))
		}
	}
	return errors.Join(problems...)
}

// Resolve returns the value of a flag. kong calls it for each flag that is not on the command line.
func (c ConfigFile) Resolve(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, name := range flag.Envs {
		if _, set := os.LookupEnv(name); set {
			return nil, nil
		}
	}
	if !c.Sets(flag.Name) {
		return nil, nil
	}
	value := c[flag.Name]
	kind := flag.Target.Kind()
	if kind != reflect.String && kind != reflect.Slice && kind != reflect.Map && kind != reflect.Bool && value.Kind == document.Number {
		value.Text = cli.Decimal(value.Text)
		if literal, ok := value.Literal(); ok {
			if whole, err := strconv.ParseInt(literal, 10, 64); err == nil {
				return whole, nil
			}
			return strconv.ParseFloat(literal, 64)
		}
	}
	all, err := rawValues(value, flag)
	return strings.Join(all, ","), err
}

// rawValues returns a value exactly as it is written, because YAML would read 012 as a number and
// 2026-11-29 as a date. Lists and maps become the items that the flag takes on the command line.
func rawValues(value document.Node, flag *kong.Flag) (all []string, err error) {
	kind := flag.Target.Kind()
	isList := kind == reflect.Slice || kind == reflect.Map || kind == reflect.Bool || strings.HasSuffix(flag.PlaceHolder, ",...")
	isNested := func(n document.Node) bool { return n.Kind >= document.Map }
	switch {
	case !isNested(value):
		return []string{value.Text}, nil
	case value.Kind == document.Map && kind == reflect.Map && !slices.ContainsFunc(value.Children, isNested):
		for _, m := range value.Children {
			all = append(all, m.Name+"="+m.Text)
		}
		return all, nil
	case value.Kind == document.List && isList:
		for _, item := range value.Children {
			more, err := rawValues(item, flag)
			if err != nil {
				return nil, err
			}
			all = append(all, more...)
		}
		return all, nil
	}
	return nil, fmt.Errorf("line %d of the --config file contains a list or map; write %s: %s", value.Line, flag.Name, flag.PlaceHolder)
}
