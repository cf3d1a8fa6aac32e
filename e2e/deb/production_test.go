//go:build deb

package deb

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// blocks returns the code blocks in a section of the manual, which must have this many.
func blocks(t *testing.T, page, heading string, want int) (all []string) {
	t.Helper()
	_, section, _ := strings.Cut(readPage(t, page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	for _, block := range regexp.MustCompile("(?ms)^ *```\\w+\n(.*?)^ *```$").FindAllStringSubmatch(section, -1) {
		all = append(all, strings.ReplaceAll(block[1], "10.0.0.", "127.0.0."))
	}
	if len(all) != want {
		t.Fatalf("the section %q of %s has %d code blocks, want %d", heading, page, len(all), want)
	}
	return all
}

// cluster is the cluster of docs/guide/production.md on one machine. n1 is the package's service. n2 and
// n3 are copies of it, with their own directories, and are not enabled, so they are lost in a
// reboot.
type cluster struct{ machine }

const (
	servers = "tls://127.0.0.1:4222,tls://127.0.0.2:4222,tls://127.0.0.3:4222"
	// admin is the start of a command that runs as the operator.
	admin = "set -a; . /etc/watchcast/environment; NATS_URL=" + servers + " WATCHCAST_TLSCA=/root/certs/ca.pem; "
)

// on runs a block of the manual for one of the three hosts, in root's private directory.
func (c cluster) on(host int, script string) {
	c.t.Helper()
	if name := fmt.Sprint("watchcast-n", host); host > 1 {
		script = strings.NewReplacer("id=n1", fmt.Sprint("id=n", host), "/etc/watchcast", "/etc/"+name, "/var/lib/watchcast", "/var/lib/"+name,
			"enable --now watchcast", "start "+name, "raft: 127.0.0.2", fmt.Sprint("raft: 127.0.0.", host)).Replace(script)
	}
	c.must("set -e; cd /root\n" + script)
}

// install follows step 4 of docs/guide/production.md, with or without its last line, which starts the
// node.
func (c cluster) install(host int, start bool) {
	c.t.Helper()
	config := blocks(c.t, "production.md", "3. Write the config file", 1)[0]
	c.write("/root/watchcast.yaml", strings.ReplaceAll(config, "0.0.0.0", fmt.Sprint("127.0.0.", host)))
	script := blocks(c.t, "production.md", "4. Start the nodes", 1)[0]
	if !start {
		script, _, _ = strings.Cut(script, "systemctl enable")
	}
	if host > 1 {
		rename := fmt.Sprintf(`sed -E 's,(/etc/|/var/lib/|%%S/|Directory=)watchcast,&-n%d,'`, host)
		c.must(fmt.Sprintf("%s /usr/lib/systemd/system/watchcast.service >/etc/systemd/system/watchcast-n%d.service", rename, host))
		c.must(fmt.Sprintf("cd /root && %[1]s -i watchcast.yaml && %[1]s users.conf >own-users.conf && systemctl daemon-reload", rename))
		script = strings.Replace(script, "users.conf /etc/watchcast", "own-users.conf /etc/watchcast/users.conf", 1)
	}
	c.on(host, script)
}

// TestProduction follows a cluster through its second day: an upgrade from the newest release,
// consumers under the manual's units, a reboot after the loss of two nodes, and the recovery. The
// steps build on each other.
func TestProduction(t *testing.T) {
	t.Parallel()
	c := cluster{boot(t)}
	c.copy(os.Getenv("RELEASED"), "released.deb")
	c.copy(os.Getenv("AFTER"), "new.deb")
	c.must("apt-get install -y ./released.deb")
	const openssl = "openssl() { od -An -N24 -tx1 /dev/urandom | tr -d ' \\n'; }\n" // the image lacks it
	c.on(1, blocks(t, "production.md", "1. Generate certificates", 1)[0]+"cp -r certs/n? .")
	c.on(1, openssl+blocks(t, "production.md", "2. Define the users", 1)[0])
	for host := 1; host <= 3; host++ {
		c.install(host, true)
	}
	c.eventually("the cluster accepts writes", admin+"watchcast put shop.port 8000")

	c.upgrade()
	c.startConsumers()
	c.rebootDuringOutage()
	c.recoverQuorum()

	// The consumers catch up with the new cluster, without the operator's help.
	c.must(admin + "watchcast put shop.port 9000")
	c.eventually("run has the new keys", "grep -qx 9000 /run/ports/run")
	c.eventually("hold has registered", admin+"watchcast list 'locks.shop.web.>' | grep -q :80")
	c.eventually("the lock is held again", "test -e /run/ports/lock || test -e /run/ports/standby")
	c.eventually("sync has restarted the application", "grep -qx 9000 /run/ports/app && grep -qx PORT=9000 /etc/app/second.env")
	c.stopConsumers()

	// The first host starts with its final configuration, and the way back to the release needs no
	// answer either.
	c.must("systemctl restart watchcast")
	c.eventually("n1 is ready", "watchcast health")
	c.must("apt-get install -y --allow-downgrades ./released.deb && grep -qx 'id: n1' /etc/watchcast/watchcast.yaml")
}

// upgrade installs the new package over an edited config file. dpkg has no input, so it fails if it
// asks a question.
func (c cluster) upgrade() {
	const files = "cat /etc/watchcast/watchcast.yaml; dpkg-query -W -f '${Conffiles}' watchcast"
	before, pid := c.must(files), c.must("systemctl show -P MainPID watchcast")
	c.must("apt-get install -y ./new.deb")
	c.says(files, before)
	c.must("grep -q '^#write-log:' /usr/share/watchcast/watchcast.yaml")
	c.eventually("the upgrade has restarted the node", "test $(systemctl show -P MainPID watchcast) != "+pid+" && watchcast health")
	c.eventually("the restart is complete", "test $(systemctl show -P ActiveState watchcast-restart) = inactive")

	// The service's user may check a configuration in a directory that it cannot read, also without
	// a write log.
	c.on(1, "grep -v ^write-log /etc/watchcast/watchcast.yaml >/tmp/quiet.yaml; runuser -u watchcast -- watchcast node --check --config /tmp/quiet.yaml")
}

// startConsumers runs the manual's units as the user shop. Each program writes its PORT to a file
// with the name of its unit.
func (c cluster) startConsumers() {
	c.write("/usr/local/bin/server", "#!/bin/sh\necho $PORT >/run/ports/$UNIT\nexec sleep 1000\n")
	c.write("/etc/tmpfiles.d/ports.conf", "d /run/ports 0777\n")
	c.write("/etc/app/watchcast.env", "NATS_URL="+servers+"\nWATCHCAST_TLSCA=/etc/app/ca.pem\nWATCHCAST_USER=shop\nWATCHCAST_PASSWORD_FILE=/etc/app/shop.password\n")
	c.on(1, "chmod +x /usr/local/bin/server; systemd-tmpfiles --create ports.conf; useradd --system app; install -o app -m 600 certs/ca.pem shop.password /etc/app")

	keys := strings.NewReplacer("'app.>'", "'shop.>'", "svc.web", "locks.shop.web", "jobs.worker", "locks.shop.worker")
	units := blocks(c.t, "sync.md", "Run under systemd", 3)
	variant := func(lines string) string {
		unit := strings.Replace(units[0], "CacheDirectory=app\n", "", 1)
		for line := range strings.Lines(lines) {
			setting, _, _ := strings.Cut(strings.TrimSpace(line), "=")
			unit = regexp.MustCompile("(?m)^"+setting+"=.*").ReplaceAllLiteralString(unit, strings.TrimSpace(line))
		}
		return unit
	}
	sync := blocks(c.t, "sync.md", "Start under systemd", 1)[0]
	for name, unit := range map[string]string{
		"run": units[0], "hold": variant(units[1]), "lock": variant(units[2]), "standby": variant(units[2]),
		"first": sync,
		// The attempts of this one end later, so that one of the two is always starting unless they
		// pause.
		"second": strings.Replace(sync, "app.env", "second.env", 1) + "[Service]\nExecStartPre=sleep 1\n",
		"app":    "[Service]\nEnvironmentFile=/etc/app/app.env\nExecStart=/usr/local/bin/server\n[Install]\nWantedBy=multi-user.target\n",
	} {
		c.write("/etc/systemd/system/"+name+".service", keys.Replace(unit)+"[Service]\nEnvironment=UNIT=%N\n")
	}
	c.says("systemd-analyze verify run.service hold.service lock.service first.service", "")
	c.must("systemctl enable first second standby && systemctl enable --now app run hold lock")
	c.eventually("all programs run", "cd /run/ports && grep -qx 8000 app && grep -qx 8000 run && test -e hold -a -e lock -a -s /var/cache/app/keys")

	// systemd gives up on a unit that starts five times in 10 s.
	for _, unit := range []string{"first", "run"} {
		c.says("systemctl show -P StartLimitBurst -P StartLimitIntervalUSec "+unit, "10s\n5")
		if pause, err := time.ParseDuration(c.must("systemctl show -P RestartUSec " + unit)); pause <= 2*time.Second {
			c.t.Errorf("%s restarts after %v (%v), so it stays failed after five quick exits", unit, pause, err)
		}
	}
}

// rebootDuringOutage leaves n1 without a quorum. The programs start with their last keys, except
// for those that need a lock.
func (c cluster) rebootDuringOutage() {
	c.reboot()
	c.eventually("the programs run", "cd /run/ports && grep -qx 8000 app && grep -qx 8000 run && test -e hold")
	c.must("! watchcast health && test ! -e /run/ports/lock -a ! -e /run/ports/standby")
	c.says("systemctl is-active watchcast lock standby", "active\nactive\nactive")
}

// recoverQuorum follows docs/guide/backup.md, with new hosts for n2 and n3. Every node must start at the
// first try.
func (c cluster) recoverQuorum() {
	steps := blocks(c.t, "backup.md", "Recover with the Debian package", 4)
	c.on(1, steps[0]+steps[1])
	c.eventually("n1 is ready", "watchcast health")
	c.on(1, steps[2])
	c.must("rm -r /etc/watchcast-n? /var/lib/watchcast-n?")
	for host := 2; host <= 3; host++ {
		c.install(host, false)
		c.on(host, steps[3])
	}
	c.eventually("the cluster has three voters", admin+"watchcast members 2>&1 | grep -q 'Voters: 3'")
	c.says("systemctl show -P NRestarts watchcast watchcast-n2 watchcast-n3 | xargs", "0 0 0")
	c.says(admin+"watchcast get shop.port", "8000")
}

// stopConsumers checks that a stop is no failure, also for the unit that waits for the lock.
func (c cluster) stopConsumers() {
	holder, waiter := "lock", "standby"
	if _, err := c.try("test -e /run/ports/standby"); err == nil {
		holder, waiter = waiter, holder
	}
	c.must("systemctl stop " + waiter + " && systemctl stop run hold first second " + holder)
	c.says("systemctl is-active run hold lock standby first second | sort -u", "inactive")
	c.says(admin+"watchcast list 'locks.shop.>' --json 2>/dev/null", "")
}
