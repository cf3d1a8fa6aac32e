//go:build cli

package e2e

import (
	"os"
	"strings"
	"testing"
)

// TestHealthWithoutNode runs the session in docs/guide/troubleshooting.md.
func TestHealthWithoutNode(t *testing.T) {
	page := readPage(t, "docs/guide/troubleshooting.md")
	host := furnish(t, loopback(106)) + "1"
	t.Setenv("WATCHCAST_HTTP", host+":8080")
	command, printed := cutCommand(prompt.Split(sessionWith(t, page, "watchcast health"), -1)[1])
	p := start(t, "bash", "-c", command)
	if code := p.exit(); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	p.waitFor(wanted(printed))
}

// TestBackupWithoutQuorum runs the session in docs/guide/backup.md on the last surviving node of three.
func TestBackupWithoutQuorum(t *testing.T) {
	page := readPage(t, "docs/guide/backup.md")
	network := furnish(t, loopback(107))
	found := "watchcast node --id n1 --peers n1=" + network + "1,n2=" + network + "2,n3=" + network + "3"
	nodes := startMachines(t, "export WATCHCAST_CLUSTER_SECRET=a-secret-of-the-test\n", found, network)
	for _, lost := range nodes[1:] {
		lost.Cmd.Process.Kill()
	}
	nodes[0].waitFor(`waiting for a leader`)
	t.Setenv("WATCHCAST_HTTP", network+"1:8080")
	typeCommands(t, sessionWith(t, page, "backup --stale"))
}

// TestReplaceLostDisk follows "Replace a lost disk" in docs/guide/cluster.md: once the dead member is
// removed, an empty node takes over its ID and its address.
func TestReplaceLostDisk(t *testing.T) {
	steps := mustMatch(t, "cluster.md", readPage(t, "docs/guide/cluster.md"), "(?s)\n## Replace a lost disk\n.*?```sh\n(.*?)```.*?```sh\n(.*?)```")
	network := furnish(t, loopback(108))
	const secret = "export WATCHCAST_CLUSTER_SECRET=a-secret-of-the-test\n"
	nodes := startMachines(t, secret, "watchcast node --id n1 --peers n1="+network+"1,n2="+network+"2,n3="+network+"3", network)
	nodes[1].Kill()
	t.Setenv("WATCHCAST_HTTP", network+"1:8080")
	t.Setenv("NATS_URL", network+"1:4222")
	typeCommands(t, "$ watchcast put app.color blue\n$ "+strings.TrimSpace(steps[1]))
	startMachines(t, secret, strings.ReplaceAll(strings.TrimSpace(steps[2]), "10.0.0.", network), network)
	eventually(t, "n2 is a voter again", func() bool {
		members := start(t, "watchcast", "members")
		return members.exit() == 0 && strings.Contains(members.output(), "Voters: 3")
	})

	nodes[2].Kill() // the quorum now needs the new n2
	t.Setenv("NATS_URL", network+"2:4222")
	typeCommands(t, "$ watchcast get app.color\nblue")
}

// TestDeletedPrefix runs the session in docs/guide/backup.md that restores keys from a scheduled backup.
func TestDeletedPrefix(t *testing.T) {
	page := readPage(t, "docs/guide/backup.md")
	t.Chdir(t.TempDir())
	if err := os.Mkdir("backups", 0o700); err != nil {
		t.Fatal(err)
	}
	n := startNode(t, t.TempDir(), "--backup-dir", "backups", "--backup-every", "1s")
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("NATS_URL", n.url)
	t.Setenv("WATCHCAST_HTTP", n.waitFor(`http://(\S+)`)[1])
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	typed := func(command string) *process {
		p := start(t, "bash", "-c", "exec "+command)
		if code := p.exit(); code != 0 {
			t.Errorf("%s: exit code %d", command, code)
		}
		return p
	}
	typed(`watchcast put app.size 7`)
	n.waitFor(`took a backup.*keys=1`)
	typed(`watchcast put app.color blue`)
	made := n.waitFor(`took a backup.*(T\d\d-\d\d-\d\dZ).*keys=2`)[1]
	typed(`watchcast delete --all 'app.>'`)
	typed(`watchcast put app.size 9`)
	for _, step := range prompt.Split(sessionWith(t, page, "restore --only"), -1)[1:] {
		command, printed := cutCommand(step)
		typed(strings.ReplaceAll(command, "T10-00-00Z", made)).waitFor(wanted(printed))
	}
}
