package server

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// nodeSettings is the settings file of a node, for commands that ask the node over HTTP. They take its address,
// token and certificates from there.
type nodeSettings string

// BeforeResolve reads the file. kong calls it before it looks for values of flags that were not given. The packaged
// file need not exist, nor be readable for this user.
func (s nodeSettings) BeforeResolve(ctx *kong.Context, trace *kong.Path) error {
	path := string(ctx.FlagValue(trace.Flag).(nodeSettings))
	file, err := os.Open(path)
	if err != nil {
		if path == cli.NodeSettings && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
			return nil
		}
		return err
	}
	defer file.Close()
	settings, err := loadConfig(file)
	if err == nil {
		ctx.AddResolver(httpSettings{settings})
	}
	return err
}

// httpSettings gives values only to the flags of [httpFlags] that a node has, too. Other flags of a command mean
// something else, such as --data of backup.
type httpSettings struct{ kong.Resolver }

// Validate accepts every setting. The node has checked them.
func (httpSettings) Validate(*kong.Application) error { return nil }

// Resolve returns the value of a flag, or nil.
func (s httpSettings) Resolve(ctx *kong.Context, parent *kong.Path, flag *kong.Flag) (any, error) {
	if !slices.Contains([]string{"http", "certs", "http-token-file", "http-tls-cert"}, flag.Name) {
		return nil, nil
	}
	return s.Resolver.Resolve(ctx, parent, flag)
}
