package deploy

import (
	"context"
	"errors"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
)

// treeFlags select the files of a deploy.
type treeFlags struct {
	Raw     []string `env:"-" sep:"none" placeholder:"GLOB" help:"Store each file whose path in the tree or base name matches as one key, whatever its format. May be repeated."`
	Exclude []string `env:"-" sep:"none" placeholder:"GLOB" help:"Skip each file or folder whose path in the tree or base name matches, as if the tree lacked it. May be repeated."`
	From    string   `arg:"" optional:"" name:"path" help:"Directory or file."`
}

// readTree reads the files for a prefix, and names those that it skips or rejects.
func (f treeFlags) readTree(ctx context.Context, root string, reporter *connect.Reporter) (*tree, error) {
	t, err := readTree(ctx, f.From, root, f.Raw, f.Exclude...)
	if ctx.Err() != nil {
		return nil, errors.New("interrupted; nothing was written")
	}
	if bad, ok := err.(interface{ Unwrap() []error }); ok { // each gets a line
		all := bad.Unwrap()
		for _, err := range all[:len(all)-1] {
			reporter.Printf("%s", cli.OneLine(err))
		}
		err = all[len(all)-1]
	}
	if err != nil {
		return nil, connect.UsageErrorf("%w", err)
	}
	if len(t.hidden) > 0 {
		reporter.Printf("skipping hidden files: %s; rename or --exclude them", t.someHidden())
	}
	for _, glob := range t.unmatched {
		reporter.Printf("--raw %s matches no file; pass a base name, or a path inside %s", cli.ShellQuote(glob), f.From)
	}
	return t, nil
}
