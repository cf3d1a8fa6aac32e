package cli

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// CleanEnvironment cleans the environment variables that begin with prefix and an underscore. It
// unsets empty ones, which are often left over from a template: an empty variable must not
// override the settings file. From the end of all others it removes line ends, because values
// often come from files, such as a Kubernetes secret. Variables in exact, which are named
// without the prefix, keep their line ends.
func CleanEnvironment(prefix string, exact ...string) {
	for _, line := range os.Environ() {
		name, value, _ := strings.Cut(line, "=")
		short, ours := strings.CutPrefix(name, prefix+"_")
		if !ours || slices.Contains(exact, short) && value != "" {
			continue
		}
		// These functions fail only for a name that no variable can have.
		if text := strings.TrimRight(value, "\r\n"); text == "" {
			os.Unsetenv(name)
		} else if text != value {
			os.Setenv(name, text)
		}
	}
}

// CheckFlags returns an error if a flag on the command line has an empty value, as with --join
// "$ADDRESS" if the variable is not set, or if a flag that has a single value is given twice.
func CheckFlags(ctx *kong.Context) error {
	seen := make(map[string]bool)
	for _, p := range ctx.Path {
		if p.Flag == nil || p.Resolved {
			continue
		}
		f := p.Flag
		switch {
		case empty(f.Target):
			return fmt.Errorf("--%s is empty; pass a value, or omit the flag", f.Name)
		case seen[f.Name] && !f.IsCumulative() && !f.IsBool():
			return fmt.Errorf("--%s is repeated; pass it once", f.Name)
		}
		seen[f.Name] = true
	}
	return nil
}

func empty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.String, reflect.Slice, reflect.Map:
		return v.Len() == 0
	}
	return false // values of other kinds cannot be parsed from an empty string
}
