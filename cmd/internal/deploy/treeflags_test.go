package deploy_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestDeployOfAnExportedDirectoryKeepsItsKeys(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	for _, key := range []string{"app..htpasswd", "app.db:5432", "app.site.conf", "app.web.json"} {
		clitest.Put(t, n, key, "v")
	}
	before, dir := keystest.Values(t, n), t.TempDir()+"/"
	term.Run(cli.OK, "export", "app.>", dir)
	out := term.Run(cli.OK, "deploy", dir, "--prefix=app", "--raw=*.json", "--raw=*.conf", "--raw=config/web.json")
	term.Want(out, `--raw config/web.json matches no file`)
	if strings.Count(out, "matches no file") != 1 {
		t.Errorf("a glob that matches is named:\n%s", out)
	}
	clitest.Delete(t, n, "locks.app.deploy.record.app")
	keystest.WantValues(t, n, before)
}

func TestDeployRejectsABadTreeWhole(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "app.k", "v")
	loop := clitest.WriteTree(t, "a.yaml", "k: 1")
	if err := os.Symlink(".", filepath.Join(loop, "self")); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{
		clitest.WriteTree(t, "a.yaml", "k: 1", "z.yaml", "a: 1\nb: ["):                      `z.yaml: .*line \d`,
		clitest.WriteTree(t, "env/prod.yaml", "a: 1\nb: 1", "env.yaml", "\n\nprod: {b: 1}"): `env.yaml, line 3: app.env.prod.b is also set by \S+prod.yaml, line 2;`,
		clitest.WriteTree(t, "hosts.json", "1"):                                             `hosts.json: .*pass --raw hosts.json;`,
		clitest.WriteTree(t, "a.yaml", "k: 1", "logo.png", strings.Repeat("v", 2<<20)):      `logo.png: the value of app.logo.png is 2097152 bytes`,
		clitest.WriteTree(t, ".hidden", "x", "empty.yaml", ""):                              `contains no keys`,
		loop:                              `self links to a directory that contains it`,
		filepath.Join(loop, "missing"):    `missing`,
		keystest.ConfigFile(t, 4097, "v"): `too large for one revision.*nothing was changed.*--in-parts and without --rollout\n$`,
	} {
		term.Want(term.Run(cli.Usage, "deploy", dir, "--prefix", "app"), want)
	}
	good := clitest.WriteTree(t, "a.yaml", "k: 1")
	for flags, want := range map[string]string{
		"":                             `pass --prefix`,
		"--prefix >":                   `pass --prefix`,
		"--prefix app --raw [":         `--raw is`,
		"--prefix app --exclude [":     `--exclude is`,
		"--prefix app --expect 2":      `need --rollout`,
		"--prefix app --rollout s.>":   `not a valid report prefix`,
		"--prefix app --exit-code":     `needs --dry-run`,
		"--prefix app --kv-root other": `without --watch-root`,
		"--prefix app -m " + strings.Repeat("m", 257): `message is 257 bytes`,
	} {
		term.Want(term.Run(cli.Usage, append([]string{"deploy", good}, strings.Fields(flags)...)...), want)
	}
	keystest.WantValues(t, n, "app.k=v ")
}

func TestDeployNamesHiddenAndBadFiles(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	tree := clitest.WriteTree(t, "a.yaml", "k: [", "b.json", "{", "c.yaml", "k: 1", "worker/.env", "K=1", ".gitignore", "")
	term.Want(term.Run(cli.Usage, "deploy", tree, "--prefix=app"), `^watchcast deploy: .*a.yaml.*\nwatchcast deploy: .*b.json.*\n$`)
	term.Want(term.Run(cli.OK, "deploy", tree, "--prefix=app", "--exclude=a.yaml", "--exclude=*.json"), `skipping hidden files: worker/\.env;`)
	term.Want(term.Run(cli.OK, "deploy", keystest.ConfigFile(t, 23, "v"), "--prefix=many"), `\n(.*: created many.*\n){20}.*: created 3 more\n`)
}
