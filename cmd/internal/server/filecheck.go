package server

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/node"
)

// checkFile returns a fault in a config file that would keep a node from starting, for the restart
// command. The node's service may have further flags and variables, another user and another working
// directory, so checkFile passes whatever those could explain.
func checkFile(path string) error {
	f := &flags{partial: true}
	options := append(nodeOptions(f.load), cli.IgnoreVariables(func(*kong.Flag) bool { return true }))
	parser, _, done, err := cli.Read(f, "node", "", []string{"--config=" + path}, io.Discard, io.Discard, options...)
	if err != nil || done {
		return err
	}
	var certain []string // flags
	for _, flag := range parser.Model.Flags {
		isPath := flag.PlaceHolder == "FILE" || flag.PlaceHolder == "DIR"
		if f.file.Sets(flag.Name) && os.Getenv(cli.VariableOf(flag.Name)) == "" && (!isPath || filepath.IsAbs(flag.Target.String())) {
			certain = append(certain, "--"+flag.Name)
		}
	}
	isUncertain := func(flag string) bool { return !slices.Contains(certain, flag) }
	f.Insecure = true // the service may set it
	for _, err := range node.Internal(private.Key{}).CheckSettings(f.config(nil)) {
		switch involved := flagsIn(err); {
		case dependsOnProcess.MatchString(err.Error()): // later errors may only follow from this one
			certain = slices.DeleteFunc(certain, func(flag string) bool { return slices.Contains(involved, flag) })
		case len(involved) > 0 && !slices.ContainsFunc(involved, isUncertain):
			return errors.New(explain(err))
		}
	}
	return nil
}

// flagsIn returns the flags that a node's error is about.
func flagsIn(err error) (all []string) {
	if bad, ok := errors.AsType[*node.ConfigError](err); ok {
		for _, field := range bad.Fields {
			all = append(all, flagName.FindAllString(fieldFlags[field], -1)...)
		}
	}
	return all
}

var flagName = regexp.MustCompile(`--[a-z-]+`)

// dependsOnProcess matches the errors about a file that the service may not get: for lack of rights,
// of systemd's credentials or of a variable, for a relative path inside the file, or for an empty
// secret file, which --certs allows.
//
// WORKAROUND(nats-server): it reports these only as text. TestCheckFile pins them.
var dependsOnProcess = regexp.MustCompile(`permission denied|Access is denied|/run/credentials/|the variable on line|\bopen [^/]|contains 0 secrets`)
