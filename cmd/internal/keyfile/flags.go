package keyfile

import (
	"errors"
	"slices"
)

// OutputFlags choose how keys are written to a file.
type OutputFlags struct {
	Strings  bool `help:"Write every value as a string in a JSON, YAML or TOML file, even false or 8080. --typed overrides the variable."`
	Typed    bool `env:"-" help:"In keys without a type, read any valid JSON as that JSON, and %2E as a dot."`
	KeepCase bool `name:"keep-case" env:"-" help:"Do not convert the names in a .env file to upper case."`
	QuotingFlag
}

// QuotingFlag is for the commands that write .env files.
type QuotingFlag struct {
	ShellQuoting bool `name:"shell-quoting" help:"Do not name the keys whose values a shell reads correctly from a .env file, but Node.js or python-dotenv would not."`
}

// CheckTypes rejects flags that contradict each other. args are the command's arguments.
func (f OutputFlags) CheckTypes(args []string) error {
	if f.Typed && f.Strings && slices.Contains(args, "--strings") {
		return errors.New("--typed and --strings contradict each other; pass only one")
	}
	return nil
}

// Codec returns the codec for a format with these flags.
func (f OutputFlags) Codec(format Format) Codec {
	return Codec{Format: format, Typed: f.Typed, Strings: f.Strings, KeepCase: f.KeepCase, ShellQuoting: f.ShellQuoting}
}

// ErrTypedDirectory rejects --typed for a directory.
var ErrTypedDirectory = errors.New("--typed needs a single file, because the files in a directory contain the values as they are; omit it")
