package admin

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// nodeSettings is the path of a node's config file, from which the HTTP commands read its address,
// token and certificates.
type nodeSettings string

// BeforeResolve reads the file. kong calls it before it resolves the flags that were not passed.
func (s nodeSettings) BeforeResolve(ctx *kong.Context, trace *kong.Path) error {
	path := string(ctx.FlagValue(trace.Flag).(nodeSettings))
	file, err := os.Open(path)
	if err != nil {
		if isOptional(path, err) {
			return nil
		}
		return err
	}
	defer file.Close()
	settings, err := LoadConfig(file)
	if err == nil {
		ctx.AddResolver(httpSettings{settings})
	}
	return err
}

// isOptional reports whether an error is about the packaged config file, which need not exist, or be
// readable by this user.
func isOptional(path string, err error) bool {
	return path == cli.NodeSettings && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission))
}

// check passes the file to checkFile, if there is one. It skips a pipe, which was read already.
func (s nodeSettings) check(checkFile func(path string) error) error {
	path := string(s)
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil
	}
	file, err := os.Open(path)
	if isOptional(path, err) {
		return nil
	}
	if err == nil {
		file.Close()
		err = checkFile(path)
	}
	if err != nil {
		return fmt.Errorf("the node keeps running, because it could not start with %s: %w", path, err)
	}
	return nil
}

// httpSettings resolves only the flags that [httpFlags] shares with a node. A command's other flags
// may mean something else, as backup's --data does.
type httpSettings struct{ kong.Resolver }

// Validate accepts every setting, because the node checks them.
func (httpSettings) Validate(*kong.Application) error { return nil }

// Resolve returns the value of a flag, or nil.
func (s httpSettings) Resolve(ctx *kong.Context, parent *kong.Path, flag *kong.Flag) (any, error) {
	if !slices.Contains([]string{"http", "certs", "http-token-file", "http-tls-cert"}, flag.Name) {
		return nil, nil
	}
	return s.Resolver.Resolve(ctx, parent, flag)
}
