package keyfile

import (
	"errors"
)

// OutputFlags choose how keys are written to a file.
type OutputFlags struct {
	Typed    bool `env:"-" help:"Write values that are valid JSON as numbers, booleans, null, lists and maps. Use it for keys from import --typed."`
	KeepCase bool `name:"keep-case" env:"-" help:"Do not convert the names in a .env file to upper case."`
	QuotingFlag
}

// QuotingFlag is for the commands that write .env files.
type QuotingFlag struct {
	ShellQuoting bool `name:"shell-quoting" help:"In a .env file, allow values that a shell reads correctly, but Node.js or python-dotenv would not."`
}

// Codec returns the codec for a format with these flags.
func (f OutputFlags) Codec(format Format) Codec {
	return Codec{Format: format, Typed: f.Typed, KeepCase: f.KeepCase, ShellQuoting: f.ShellQuoting}
}

// ErrTypedDirectory rejects --typed for a directory.
var ErrTypedDirectory = errors.New("--typed needs a single file, because the files in a directory contain the values as they are; omit it")
