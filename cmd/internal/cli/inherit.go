package cli

import (
	"os"
	"slices"

	"github.com/alecthomas/kong"
)

// ambiguous lists the flags whose variables would mean something else to a command in the job. For example,
// WATCHCAST_TTL is a lease for lock, but makes put write a key that expires. The job inherits such a value under the name
// in this table, which only the flags with the same meaning read.
var ambiguous = map[string]inherited{
	"watchcast hold": {"ttl": "WATCHCAST_LEASE_TTL"},
	"watchcast lock": {"ttl": "WATCHCAST_LEASE_TTL", "wait": "WATCHCAST_LOCK_WAIT"},
	"watchcast run":  {"wait": "WATCHCAST_NODE_WAIT"},
	"watchcast sync": {"wait": "WATCHCAST_NODE_WAIT"},
}

// inherited maps the names of a command's flags to their unambiguous variables.
type inherited map[string]string

// resolve gives a flag the value from an enclosing command, unless the job has set the flag's usual variable.
func (in inherited) resolve(_ *kong.Context, _ *kong.Path, f *kong.Flag) (any, error) {
	value := os.Getenv(in[f.Name])
	if value == "" || os.Getenv(f.Envs[0]) != "" {
		return nil, nil
	}
	return value, nil
}

// rename moves the variables that this command has used to their unambiguous names. A variable that the command line
// overrides stays, because it can only be meant for the job.
func (in inherited) rename(parsed *kong.Context) {
	for _, f := range parsed.Flags() {
		passed := func(p *kong.Path) bool { return p.Flag == f && !p.Resolved }
		if in[f.Name] == "" || slices.ContainsFunc(parsed.Path, passed) {
			continue
		}
		if value := os.Getenv(f.Envs[0]); value != "" {
			// These calls fail only for an invalid variable name.
			os.Setenv(in[f.Name], value)
			os.Unsetenv(f.Envs[0])
		}
	}
}
