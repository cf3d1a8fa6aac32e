//go:build deb

// Package deb tests the Debian package as an operator uses it, in a container with Debian and
// systemd. The environment variables BEFORE and AFTER have the paths of two versions of the
// package, and RELEASED the path of the newest release's package; see make package-test.
package deb

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// listening prints the addresses on which the machine listens, in hexadecimal.
const listening = `awk 'FNR > 1 && $4 == "0A" {print $2}' /proc/net/tcp /proc/net/tcp6 | sort | paste -sd' '`

// loopback has the addresses on which the node listens by default: 127.0.0.1, ports 4222 and 8080.
const loopback = "0100007F:107E 0100007F:1F90"

// session matches the session of docs/guide/install.md, with the package, its commands, and what the last
// one prints.
var session = regexp.MustCompile("(?s)```console\n\\$ (apt install (\\S+))\n\\$ (systemctl .*?)\n\\$ (watchcast .*?)\n(.*?)\n```")

// restart matches the session of docs/guide/upgrading.md that restarts a node in its turn.
var restart = regexp.MustCompile("\\$ (watchcast restart .*)\n(.*)\n")

// TestPackage installs, starts, upgrades and removes the package. The steps build on each other.
// The first ones are those of docs/guide/install.md.
func TestPackage(t *testing.T) {
	t.Parallel()
	typed := session.FindStringSubmatch(readPage(t, "install.md"))
	if typed == nil {
		t.Fatal("the page does not show any more how to install the package, start the node and check it")
	}
	install, file, start, health, healthy := typed[1], typed[2], typed[3], typed[4], typed[5]
	m := boot(t)

	// The installation starts nothing, but prints how to start the node.
	m.copy(os.Getenv("BEFORE"), file)
	if out := m.must(install); !strings.Contains(out, start) {
		t.Errorf("the installation does not say how to start the node: %s", out)
	}
	m.says("systemctl is-active watchcast", "inactive")
	m.says("systemctl is-enabled watchcast", "disabled")
	m.says(listening, "")
	m.says("systemd-analyze verify watchcast.service watchcast-restart.service", "")

	// The node runs as its own user, only that user can read the data, and only this host can
	// connect.
	m.must(start)
	m.eventually("the node is ready", health)
	m.says(health, healthy)
	m.says(listening, loopback)
	m.says("stat -c '%U %a' /proc/$(systemctl show -P MainPID watchcast) /var/lib/watchcast", "watchcast 555\nwatchcast 700")
	m.must("watchcast put mykey hello")

	// The shells complete flags. For zsh the test would need a terminal.
	m.says(`fish -c 'complete --do-complete "watchcast put --if"'`, "--if-rev")
	m.must(`zsh -f -c '
		zmodload zsh/zpty
		zpty shell zsh -f -i
		zpty -w shell "autoload -U compinit && compinit"
		zpty -w -n shell "$(printf "watchcast put --if\t")"
		zpty -r -m shell shown "*--if-rev*"'`)
	m.must("bash -c '. /usr/share/bash-completion/completions/watchcast && complete -p watchcast'")

	// systemd restarts a killed node, which then has the new configuration.
	m.must("sed -i 's/^#http:.*/http: 8081/; s/^#log-level:.*/log-level: debug/' /etc/watchcast/watchcast.yaml")
	health += " --http 8081"
	m.must("systemctl kill --signal=KILL watchcast")
	m.eventually("the node is back", "test $(systemctl show -P NRestarts watchcast) = 1 && "+health)

	// An upgrade restarts the node, and keeps data and settings.
	before := m.must("systemctl show -P MainPID watchcast")
	m.copy(os.Getenv("AFTER"), file)
	m.must(install)
	m.says("dpkg-query -W -f '${Version}' watchcast", "1.0.0")
	m.eventually("the upgrade has restarted the node", "test $(systemctl show -P MainPID watchcast) != "+before+" && "+health)
	m.eventually("the restart is complete", "test $(systemctl show -P ActiveState watchcast-restart) = inactive")
	m.says("systemctl show -P Result watchcast-restart", "success")
	m.says("watchcast get mykey", "hello")
	m.must("grep -q '^log-level: debug' /etc/watchcast/watchcast.yaml")

	// An operator restarts the node in the same way.
	if typed = restart.FindStringSubmatch(readPage(t, "upgrading.md")); typed == nil {
		t.Fatal("the page does not show any more how to restart a node")
	}
	m.says(typed[1], typed[2])

	// A stopped node stays stopped.
	m.must("systemctl stop watchcast && systemctl start watchcast-restart")
	m.says("systemctl is-active watchcast watchcast-restart", "inactive\ninactive")

	// With an invalid configuration, the service fails with a message and is not restarted.
	m.must("systemctl reset-failed watchcast") // on a fast host, this test exceeds systemd's five starts in 10 s
	m.must("echo 'natz: x' >>/etc/watchcast/watchcast.yaml")
	if out, err := m.try("systemctl restart watchcast"); err == nil {
		t.Errorf("a node with wrong settings starts: %s", out)
	}
	m.says("systemctl show -P ActiveState -P ExecMainStatus -P NRestarts watchcast", "0\n78\nfailed")
	m.must(`journalctl --unit=watchcast | grep -q 'contains "natz", which is not a flag'`)
	m.must("sed -i /natz/d /etc/watchcast/watchcast.yaml && systemctl restart watchcast")

	// Removing the package stops the node. A purge removes the settings, but never the data.
	m.must("yes | apt remove watchcast")
	m.says(listening, "")
	m.must("journalctl --unit=watchcast | grep -q 'watchcast.service: Deactivated successfully'")
	m.must("test -e /etc/watchcast/watchcast.yaml && test ! -e /usr/bin/watchcast")
	if out := m.must("yes | apt purge watchcast"); !strings.Contains(out, "the data in /var/lib/watchcast was kept") {
		t.Errorf("a purge does not say that the data stay: %s", out)
	}
	m.must("test ! -e /etc/watchcast && test -d /var/lib/watchcast/raft")
	m.says("systemctl list-unit-files --no-legend watchcast.service", "")

	// Upgrades and downgrades ask nothing, and respect a config file that is a link or was deleted.
	const config = "/etc/watchcast/watchcast.yaml"
	m.copy(os.Getenv("RELEASED"), "released.deb")
	m.must("mkdir /etc/watchcast && ln -s /srv/unmounted.yaml " + config + " && dpkg -i " + file + " && test -L " + config)
	m.must("rm " + config + " && dpkg -i released.deb")
	m.must("rm " + config + " && dpkg -i " + file + " && test ! -e " + config)
	m.must("dpkg --force-confmiss -i " + file + " && test -f " + config)
}

// TestUpgradeSparesTheNode: an upgrade does not restart a node that is too old for a rolling
// upgrade, or one that the new binary would not start.
func TestUpgradeSparesTheNode(t *testing.T) {
	t.Parallel()
	m := boot(t)
	m.copy(os.Getenv("RELEASED"), "released.deb")
	m.copy(os.Getenv("AFTER"), "new.deb")
	m.must("dpkg-deb -R released.deb old && sed -i 's/^Version:.*/Version: 0.21.0/' old/DEBIAN/control && dpkg-deb -Znone -b old old.deb")
	m.must("dpkg -i old.deb")

	// The service is valid only with its own arguments, variables and directory.
	const dropIn = "/etc/systemd/system/watchcast.service.d/local.conf"
	m.write(dropIn, `[Unit]
Wants=network.target
[Service]
ExecStart=
ExecStart=/usr/bin/watchcast node \
	--config ${SECRET} --peers node-1=127.0.0.1:7000 --routes 127.0.0.1:6222
Environment="SECRET=my secret"
ExecStopPost=/usr/bin/touch stopped-once
RuntimeDirectory=watchcast
`)
	const secret = "'/var/lib/watchcast/my secret'" // a config file, so the running node does not read it again
	m.must("install -d -o watchcast -m 700 /var/lib/watchcast && echo '{data: /var/lib/watchcast, cluster-secret: abcdef0123456789abcdef}' >" + secret)
	m.must("chown watchcast " + secret + " && chmod 600 " + secret + " && systemctl daemon-reload && systemctl start watchcast")
	const pid = "systemctl show -P MainPID watchcast"
	before := m.must(pid)

	if out := m.must("dpkg -i new.deb"); !strings.Contains(out, "stop all nodes") {
		t.Errorf("an upgrade from 0.21 does not print the remedy: %s", out)
	}
	m.says("systemctl list-jobs --no-legend watchcast-restart.service; systemctl show -P ExecMainStartTimestampMonotonic watchcast-restart", "0")
	m.says(pid, before)

	// Root could read the secret, but the service's user cannot.
	m.must("chown root " + secret + " && dpkg -i new.deb")
	m.eventually("the restart has failed", "test $(systemctl show -P SubState watchcast-restart) = auto-restart")
	m.eventually("the journal has the reason", "journalctl --unit=watchcast-restart | grep 'my secret' | grep -q 'permission denied'")
	m.says(pid, before)
	m.must("test -d /run/watchcast && test ! -e /var/lib/watchcast/stopped-once && watchcast health")

	m.must("chown watchcast " + secret + " && systemctl restart watchcast-restart")
	m.must("test $(" + pid + ") != " + before + " && watchcast health")
	m.says("systemctl list-units --all --no-legend 'watchcast-check*'; ls /run/systemd/system | grep watchcast", "")
}

func readPage(t *testing.T, name string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/guide/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}
