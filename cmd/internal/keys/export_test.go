package keys

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func TestExportOmitsTheFilesOfNeighbors(t *testing.T) {
	t.Parallel()
	term := terminal{t, []string{"-s", clitest.StartNode(t).NATSURL()}}
	file := clitest.TempFile(t, "shop.json", `{"web": {"port": 80}, "web.py": {"$value": "pass", "$type": "whole file"}}`)
	term.run(cli.OK, "import", file, "--prefix=shop")
	term.want(term.run(cli.OK, "export", "shop.web.>", "--format=properties"), `^port=80\n$`)
	term.want(term.run(cli.OK, "export", "shop.web.py", "--format=properties"), `^py=pass\n$`)
}
