package cli

import (
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// meanings lists, for each command, the flags whose variables mean something else to another
// command. For example, WATCHCAST_TTL is a lease for lock, but makes put write a key that expires.
var meanings = map[string]map[string]string{
	"watchcast hold": {"ttl": "lease"},
	"watchcast lock": {"ttl": "lease", "wait": "lock"},
	"watchcast put":  {"ttl": "expiry"},
	"watchcast run":  {"wait": "node"},
	"watchcast sync": {"wait": "node"},
}

// usedVariable tells the commands in a job which of those variables the enclosing commands have
// used. It is a URL query that maps a flag to "meaning:value". The variables themselves stay as
// they are, because scripts may read them.
const usedVariable = "WATCHCAST_JOB_FLAGS"

// inheritance keeps a command from using a variable that was meant for an enclosing command.
type inheritance struct {
	command string
	used    url.Values
	ignored []*kong.Flag
}

func newInheritance(command string) *inheritance {
	used, _ := url.ParseQuery(os.Getenv(usedVariable)) // it skips what is malformed
	return &inheritance{command: command, used: used}
}

// ignore detaches each flag from its variable if an enclosing command has used the same value with
// another meaning.
func (in *inheritance) ignore(k *kong.Kong) error {
	for _, f := range k.Model.Flags {
		own := meanings[in.command][f.Name]
		meaning, value, ok := strings.Cut(in.used.Get(f.Name), ":")
		if ok && own != "" && own != meaning && value == os.Getenv(VariableOf(f.Name)) {
			f.Tag.Envs, in.ignored = nil, append(in.ignored, f)
		}
	}
	return nil
}

// record notes for the job which variables this command has used, and reports those that it has
// ignored. A variable that the command line overrides is neither, because it can only be meant for
// the job.
func (in *inheritance) record(parsed *kong.Context) {
	for _, f := range parsed.Flags() {
		meaning := meanings[in.command][f.Name]
		if meaning == "" || slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == f }) {
			continue
		}
		switch value := os.Getenv(VariableOf(f.Name)); {
		case slices.Contains(in.ignored, f):
			fmt.Fprintf(parsed.Stderr, "%s: ignoring %s, which was set for an enclosing command; to use it here, pass --%s\n",
				in.command, VariableOf(f.Name), f.Name)
		case value != "":
			in.used.Set(f.Name, meaning+":"+value)
			os.Setenv(usedVariable, in.used.Encode()) // fails only for an invalid name
		}
	}
}
