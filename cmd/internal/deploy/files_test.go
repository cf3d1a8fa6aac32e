package deploy_test

import (
	"testing"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestDeployStopsBeforeANeighborMovesKeys(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	deploy := func(code int, tree string, flags ...string) string {
		t.Helper()
		return term.Run(code, append([]string{"deploy", tree, "--prefix=app"}, flags...)...)
	}
	alone := clitest.WriteTree(t, "config.prod.yaml", "a: 1", "web.test/b.conf", "2")
	beside := clitest.WriteTree(t, "config.prod.yaml", "a: 1", "web.test/b.conf", "2", "config.yaml", "a: 0", "web/b.conf", "0")
	deploy(cli.OK, alone)
	term.Want(deploy(cli.Usage, beside), `under app.config.prod would move to app.config-prod, as would those of 1 other path.*--retype`)

	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	term.Run(cli.OK, "put", "app.config.prod.password", "secret", "--seal", clitest.TempFile(t, "id.pub", identity.Recipient().String()))
	term.Want(deploy(cli.Usage, beside, "--retype"), `sealed key app.config.prod.password would move to app.config-prod.password`)
	term.Run(cli.OK, "delete", "app.config.prod.password")
	deploy(cli.OK, beside, "--retype")
	term.WantExport("properties", "config-prod.a=1\nconfig.a=0\nweb%2Etest.b.conf=2\nweb.b.conf=0\n")
	term.Want(deploy(cli.OK, beside), "0 keys written")
	term.Want(deploy(cli.Usage, alone), `under app.config-prod would move to app.config.prod`)
}

func TestDeployStopsBeforeAFileMovesOnAHost(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term, tree := keystest.Open(t, "-s", n.NATSURL()), clitest.WriteTree(t, "a.conf", "1", "off/b.conf", "2")
	keystest.WithoutPlaces(t, n).Run(cli.OK, "deploy", tree, "--prefix=app")
	pipeline{term, n}.startHost("status.web", "app.>")
	args := []string{"deploy", tree, "--prefix=app", "--rollout=status"}
	term.Want(term.Run(cli.Usage, args...), `syncs app.> to a directory would get off/b.conf in place of off.b.conf.*--retype`)
	term.Run(cli.OK, append(args, "--retype")...)
	term.Run(cli.OK, "deploy", clitest.WriteTree(t, "a.conf", "1", "off/b.conf", "3", "new/c.conf", "4"), "--prefix=app", "--rollout=status")
}

func TestDeployStopsBeforeAFileSwitchesBetweenKeysAndWhole(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	term.Deploy(cli.OK, "a: 1")
	for _, text := range []string{"a: 1\n---\nb: 2\n", "a: 1"} {
		term.Want(term.Deploy(cli.Usage, text), `app.yaml is stored .*--retype`)
		term.Want(term.Deploy(cli.OK, text, "--retype"), "1 key written, 1 deleted")
		term.Deploy(cli.OK, text+"\n")
	}
}
