package keys_test

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestListMergesLayers(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	for key, value := range map[string]string{"shared.db.host": "db1", "shared.workers": "4", "shop.workers": "16", "other.k": "v"} {
		clitest.Put(t, n, key, value)
	}
	term.Want(term.Run(cli.OK, "list", "--layers", "shared.>", "shop.>"), `^db.host  shared.>  db1\nworkers  shop.>  16\n$`)
	term.Want(term.Run(cli.OK, "list", "--layers", "shop.>", "shared.>", "--keys"), `^db.host  shared.>\nworkers  shared.>\n$`)
	term.Want(term.Run(cli.OK, "list", "--layers", "shraed.>", "shop.>", "--json"),
		`^.*the layer shraed.> is empty\n{"key":"workers","value":"16","revision":\d+,"layer":"shop.>","stored_key":"shop.workers"}\n$`)
	term.Want(term.Run(cli.Usage, "list", "shared.>", "shop.>"), `pass --layers`)
	term.Run(cli.Usage, "list", "--layers", "shop.>", "shop.db.>")
	term.Run(cli.Usage, "list", "--layers", "shared.>", "shop.workers")
}
