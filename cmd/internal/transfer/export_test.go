package transfer_test

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestExportOmitsTheFilesOfNeighbors(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	file := clitest.TempFile(t, "shop.json", `{"web": {"port": 80}, "web.py": {"$value": "pass", "$type": "whole file"}}`)
	term.Run(cli.OK, "import", file, "--prefix=shop")
	term.Want(term.Run(cli.OK, "export", "shop.web.>", "--format=properties"), `^port=80\n$`)
	term.Want(term.Run(cli.OK, "export", "shop.web.py", "--format=properties"), `^py=pass\n$`)
}
