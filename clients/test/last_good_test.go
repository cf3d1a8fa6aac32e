//go:build clients

package clients_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
)

// lastGoodRules are the rules of docs/reference/clients.md. A scenario may branch on the client only for a
// difference that is listed there.
var lastGoodRules = map[string]func(*testing.T, service){
	"the cluster comes first":                    clusterComesFirst,
	"starts while the nodes are down":            startsWhileDown,
	"starts while the nodes are frozen":          startsWhileFrozen,
	"starts while a bad value is stored":         startsWithBadValue,
	"a rejected state is never silent":           rejectionIsNotSilent,
	"a rejected login is no outage":              rejectedLogin,
	"a node without quorum replaces nothing new": nodeWithoutQuorum,
	"a leader replaces a higher revision":        leaderReplacesFile,
	"an empty cluster does not wipe the file":    emptyCluster,
	"deleting the file adopts another cluster":   adoptCluster,
	"a file for other servers is ignored":        otherServers,
	"the same cluster may have a new address":    newAddress,
	"loopback names are equal":                   loopbackNames,
	"new addresses have a remedy in an outage":   newAddressInOutage,
	"workers may use different addresses":        severalAddresses,
	"root distrusts another user's link":         foreignLink,
	"the file follows a moved link":              movedLink,
	"a new link may lead to the same file":       newLinkToSameFile,
	"protocols share a file":                     otherProtocol,
	"an unusable file is replaced":               unusableFile,
	"a file of 0.6 opens":                        releasedFile,
	"only proven keys replace the file":          onlyProvenKeys,
	"the stored keys get a second attempt":       storedKeysFailOnce,
	"the saved keys get a second attempt":        savedKeysFailOnce,
	"a deleted file is written again":            deletedFile,
	"the file stays with its user":               fileOwner,
	"a stranger's file is not trusted":           untrustedFile,
	"a file without forms gains them":            formlessFile,
	"a failed write is retried":                  unwritableFile,
	"a symbolic link stays":                      symbolicLink,
	"recovers after a mistake in the users":      usersMistake,
	"losing every key is logged":                 everyKeyLost,
	"a frozen process is stale":                  frozenProcess,
}

// TestLastGoodSettings runs every rule against every client, with a process for each start of the
// application.
func TestLastGoodSettings(t *testing.T) {
	t.Parallel()
	for rule, scenario := range lastGoodRules {
		t.Run(rule, func(t *testing.T) {
			eachOf(t, func(t *testing.T, l language) { scenario(t, newService(t, l)) }, runCommand, golang, python, asyncio, javascript)
		})
	}
}

// What the clients log if a node rejects them.
const (
	wrongPassword = `(?i)password|authorization`
	noPermission  = `(?i)may not|may read only|permission`
)

// old is the state in the file, and changed a later one.
var old, changed = values{"app.a": "old", "app.b": "old"}, values{"app.a": "new", "app.b": "old"}

// newPrimedSite returns a site whose keys are in the file.
func (s service) newPrimedSite() *site {
	s.t.Helper()
	at := s.newSite(old)
	s.runOnce(at, old)
	return at
}

// edit replaces a field of the file.
func (s service) edit(field string, value any) {
	s.t.Helper()
	fields := s.fields()
	fields[field] = value
	text, err := json.Marshal(fields)
	if err != nil {
		s.t.Fatal(err)
	}
	writeFile(s.t, s.path, string(text))
}

func (s service) fields() (fields map[string]any) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(readFile(s.t, s.path)), &fields); err != nil {
		s.t.Fatal(err)
	}
	return fields
}

func (s service) remove() {
	s.t.Helper()
	if err := os.Remove(s.path); err != nil {
		s.t.Fatal(err)
	}
}

func (s service) wantFile(want values) {
	s.t.Helper()
	if got := s.saved(); !maps.Equal(got, want) {
		s.t.Errorf("the file holds %q, want %q", got, want)
	}
}

func clusterComesFirst(t *testing.T, s service) {
	at := s.newPrimedSite()
	primed := readFile(t, s.path)
	at.put("app.a", "new")
	wait.InTime(t, "the start", mirror.StartTimeout, func() (time.Duration, error) {
		writeFile(t, s.path, primed)
		began := time.Now()
		a := s.open(at.url, conditions{})
		took := time.Since(began)
		defer a.stop()
		if first := a.accepted()[0]; !maps.Equal(first, changed) {
			return took, fmt.Errorf("the application started with %v, want %v", first, changed)
		}
		return took, nil
	})
}

func startsWhileDown(t *testing.T, s service) {
	at := s.newPrimedSite()
	if info, err := os.Stat(s.path); err != nil || info.Mode() != 0o600 {
		t.Errorf("the file is %v, %v; want the mode 0600", info, err)
	}
	at.Refuse()
	at.put("app.a", "new")
	a := s.open(at.url, conditions{})
	a.usesFile(old)
	a.loggedOnce("no node responds" + startedLog)
	at.Allow()
	a.awaitCurrent(changed)
	s.awaitSaved(changed)
}

// startsWhileFrozen: nothing has changed when the cluster returns, so the application is left
// alone.
func startsWhileFrozen(t *testing.T, s service) {
	at := s.newPrimedSite()
	at.Stall(faultnet.ToClient)
	a := s.open(at.url, conditions{})
	a.usesFile(old)
	at.Heal()
	at.awaitVerdict("current")
	a.awaitCurrent(old)
	if got := a.accepted(); len(got) != 1 {
		t.Errorf("the application has run with %v, want only the file's state", got)
	}
}

// startsWithBadValue: the report names the bad change, although other writes follow it.
func startsWithBadValue(t *testing.T, s service) {
	at := s.newPrimedSite()
	running := s.open(at.url, conditions{})
	at.awaitVerdict("current")
	change := at.put("app.a", "bad")
	at.put("other", "1")
	at.awaitVerdict(fmt.Sprintf("revision %d rejected", change))
	running.awaitStale("rejected")
	running.awaitValues(old)
	running.stop()
	s.wantFile(old)

	restarted := s.open(at.url, conditions{})
	restarted.usesFile(old)
	restarted.awaitStale("rejected")
	reports, err := at.Mirror(wait.Bounded(t), "status.>")
	if err != nil {
		t.Fatal(err)
	}
	defer reports.Close()
	wait.Eventually(t, fmt.Sprint("every report rejects revision ", change), func() bool {
		all := valuesOf(reports.State())
		for _, text := range all {
			if r, err := protocol.ParseReport("status", []byte(text)); err != nil || r.State != protocol.ReportFailing || r.Revision != change {
				return false
			}
		}
		return len(all) > 0
	})
	at.put("app.a", "new")
	restarted.awaitCurrent(changed)
	s.awaitSaved(changed)
}

// rejectionIsNotSilent: without good keys to fall back on, run and Go do not start, and the others
// are stale.
func rejectionIsNotSilent(t *testing.T, s service) {
	at := s.newSite(values{"app.a": "bad"})
	for _, noCache := range []bool{false, true} {
		a := s.launch(at.url, conditions{noCache: noCache})
		if opened := a.opened(); opened != s.language.usesHTTP() {
			t.Fatalf("started = %v, want %v", opened, !opened)
		} else if opened {
			a.awaitLog("app.a is bad")
			a.awaitStale("app.a is bad")
			a.stop()
		}
	}
	s.wantFile(nil)
}

func rejectedLogin(t *testing.T, s service) {
	users := filepath.Join(t.TempDir(), "users.conf")
	writeUsers(t, users, "right", "db")
	at := s.newSite(nil, func(c *node.Config) { c.NATSConfig = users })
	s.save("5f0c2a91", 1, old)
	for password, reason := range map[string]string{"wrong": wrongPassword, "right": noPermission} {
		wait.InTime(t, "the start", mirror.StartTimeout, func() (time.Duration, error) {
			began := time.Now()
			a := s.launch(at.url, conditions{password: password})
			opened := a.opened()
			took := time.Since(began)
			if opened {
				return took, fmt.Errorf("the application starts with the %s password and no permission", password)
			}
			a.awaitMatch(reason)
			return took, nil
		})
	}
}

func nodeWithoutQuorum(t *testing.T, s service) {
	nodes, stored := clusterWith(t, "app.a", "stored"), values{"app.a": "stored"}
	url := nodes[0].NATSURL()
	if s.language.usesHTTP() {
		url = nodes[0].HTTPURL()
	}
	s.runOnce(&site{url: url}, stored)
	observer := startDriver(t, python, nil, nodes[0].HTTPURL())
	observer.do("mirror", s.pattern)
	for _, n := range nodes[1:] {
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
	observer.awaitStale("no leader")
	s.save(s.load().Cluster, 1000, old)
	a := s.open(url, conditions{})
	a.usesFile(old)
	a.neverRanWith("stored")
	a.stop()
	s.wantFile(old)
}

func leaderReplacesFile(_ *testing.T, s service) {
	at := s.newPrimedSite()
	s.edit("revision", 1000)
	at.put("app.a", "new")
	s.open(at.url, conditions{}).awaitCurrent(changed)
	s.awaitSaved(changed)
}

// emptyCluster: a node was started with the wrong data directory. Its keys count once it has as
// many as it lacks.
func emptyCluster(t *testing.T, s service) {
	at := s.newPrimedSite()
	id := s.load().Cluster
	at.replace(nil)
	a := s.open(at.url, conditions{})
	a.usesFile(old)
	a.awaitLog("another cluster")
	a.awaitStale("another cluster")
	wait.Eventually(t, "the application reports, but not as current", func() bool {
		verdict := cluster{{nats: at.nats}}.verdicts(t)["service"]
		return verdict != "" && !strings.HasPrefix(verdict, "current")
	})
	a.stop()
	s.wantFile(old)
	if got := s.load().Cluster; got != id {
		t.Errorf("the file is now for the cluster %q, want %q", got, id)
	}
	a = s.open(at.url, conditions{})
	at.put("app.a", "new")
	a.awaitCurrent(values{"app.a": "new"})
	s.awaitSaved(values{"app.a": "new"})
}

// adoptCluster: the operator deletes the file on purpose, so the process must not write it again as
// it stops.
func adoptCluster(_ *testing.T, s service) {
	many, few := values{"app.a": "old", "app.b": "old", "app.c": "old"}, values{"app.a": "new"}
	at := s.newSite(many)
	a := s.open(at.url, conditions{})
	s.awaitSaved(many)
	file := readFile(s.t, s.path)
	at.replace(few)
	for _, restarted := range []bool{false, true} {
		if restarted {
			writeFile(s.t, s.path, file)
			a = s.open(at.url, conditions{})
		}
		a.awaitLog("another cluster")
		s.remove()
		a.stop()
		s.wantFile(nil)
	}
	s.open(at.url, conditions{}).awaitCurrent(few)
}

// otherServers: the application has run against production, and now runs against a local node,
// which is up or down.
func otherServers(t *testing.T, s service) {
	production, keys := values{"app.a": "production", "app.b": "production", "app.c": "production"}, values{"app.a": "local"}
	s.runOnce(s.newSite(production), production)
	file, local := readFile(t, s.path), s.newSite(keys)
	for _, down := range []bool{false, true} {
		writeFile(t, s.path, file)
		if down {
			local.Refuse()
		}
		a := s.launch(local.url, conditions{})
		a.awaitLog("ignoring the cache file")
		a.awaitLog("other servers")
		local.Allow()
		if !a.opened() {
			t.Fatal("the application does not start")
		}
		a.awaitCurrent(keys)
		a.neverRanWith("production")
		s.awaitSaved(keys)
		a.stop()
		if got := fmt.Sprint(s.fields()["servers"]); got != "["+local.url+"]" {
			t.Errorf("the file lists the servers %s, want only %s", got, local.url)
		}
	}
}

// directURL returns the address of a site's node, which differs from that of its link.
func (s service) directURL(at *site) string {
	if s.language.usesHTTP() {
		return at.HTTPURL()
	}
	return at.NATSURL()
}

// newAddress: the file gets that address for the next outage, although there are no good keys to
// save.
func newAddress(t *testing.T, s service) {
	at := s.newPrimedSite()
	at.put("app.a", "bad")
	url := s.directURL(at)
	s.open(url, conditions{}).usesFile(old)
	wait.Eventually(t, "the file lists "+url, func() bool { return strings.Contains(readFile(t, s.path), `"`+url+`"`) })
}

func loopbackNames(_ *testing.T, s service) {
	at := s.newPrimedSite()
	at.Refuse()
	s.edit("servers", []string{strings.Replace(at.url, "127.0.0.1", "[::1]", 1)})
	for _, name := range []string{"localhost", "127.0.0.1"} {
		a := s.open(strings.Replace(at.url, "127.0.0.1", name, 1), conditions{})
		a.usesFile(old)
		a.stop()
	}
}

func newAddressInOutage(_ *testing.T, s service) {
	at := s.newPrimedSite()
	at.Refuse()
	s.edit("servers", []string{strings.Replace(at.url, "127.0.0.1", "127.0.0.2", 1)})
	s.launch(at.url, conditions{}).awaitLog("remove the servers field from the file")
	s.edit("servers", nil)
	s.open(at.url, conditions{}).usesFile(old)
}

// severalAddresses: one worker connects through a load balancer, and another directly. The last to
// write must not lock out the other, even if it started before that one had written.
func severalAddresses(_ *testing.T, s service) {
	at := s.newSite(old)
	direct := s.open(s.directURL(at), conditions{})
	s.awaitSaved(old)
	balanced := s.open(at.url, conditions{})
	wait.Eventually(s.t, "the file lists "+at.url, func() bool { return strings.Contains(readFile(s.t, s.path), `"`+at.url+`"`) })
	balanced.stop()
	at.put("app.a", "new")
	s.awaitSaved(changed)
	direct.stop()
	at.Refuse()
	s.open(at.url, conditions{}).usesFile(changed)
}

// otherProtocol: a client cannot compare NATS addresses with HTTP addresses, so it uses such a
// file, and keeps them.
func otherProtocol(t *testing.T, s service) {
	at, other := s.newPrimedSite(), "http://n1.invalid:8080"
	if s.language.usesHTTP() {
		other = "nats://n1.invalid:4222"
	}
	s.edit("servers", []string{other})
	at.Refuse()
	at.put("app.a", "new")
	s.open(at.url, conditions{}).usesFile(old)
	at.Allow()
	s.awaitSaved(changed)
	want := slices.Sorted(slices.Values([]string{other, at.url}))
	if got := s.fields()["servers"]; fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the file lists the servers %v, want %v", got, want)
	}
}

func unusableFile(t *testing.T, s service) {
	at, golden := s.newSite(old), readFile(t, goldenCache)
	for reason, text := range map[string]string{
		"it is corrupt":         strings.Replace(golden, `"keys"`, `"servers":7,"keys"`, 1),
		"it has format 2":       strings.Replace(golden, `"format":1`, `"format":2`, 1),
		"it is for the pattern": strings.Replace(golden, "app.>", "db.>", 1),
	} {
		writeFile(t, s.path, text)
		a := s.open(at.url, conditions{})
		a.awaitLog("ignoring the cache file")
		a.awaitLog(reason)
		a.awaitCurrent(old)
		s.awaitSaved(old)
		a.stop()
	}
}

// releasedFile: such a file lists no servers, so it is used with any.
func releasedFile(t *testing.T, s service) {
	at := s.newSite(nil)
	at.Refuse()
	writeFile(t, s.path, readFile(t, "testdata/cache-0.6.json"))
	s.open(at.url, conditions{}).usesFile(values{"app.a": "from 0.6", "app.b": "größe"})
}

// onlyProvenKeys: a value gets the whole container killed before the application has finished its
// start.
func onlyProvenKeys(t *testing.T, s service) {
	at := s.newPrimedSite()
	a := s.open(at.url, conditions{probation: "1h"})
	at.put("app.a", "hang")
	a.awaitLog("hanging")
	if a.driver == nil {
		wait.Eventually(t, "the program is on probation", func() bool { // with --wait, rollout would wait that out
			return strings.Contains(cluster{{nats: at.nats}}.verdicts(t)["service"], "probation")
		})
	}
	a.signal(syscall.SIGKILL)
	s.wantFile(old)
}

// storedKeysFailOnce: a host boots with last week's file, and its database is late.
func storedKeysFailOnce(_ *testing.T, s service) {
	at := s.newPrimedSite()
	at.put("app.a", "new")
	s.open(at.url, conditions{failures: 1}).awaitCurrent(changed)
	s.awaitSaved(changed)
}

// savedKeysFailOnce: the database is late during an outage, or while a bad value is stored.
func savedKeysFailOnce(_ *testing.T, s service) {
	at := s.newPrimedSite()
	at.put("app.a", "bad")
	for range 2 {
		a := s.launch(at.url, conditions{failures: 1})
		if !a.opened() && s.language == runCommand { // it exits with its program, whose supervisor starts it again
			a = s.open(at.url, conditions{})
		}
		a.usesFile(old)
		a.stop()
		at.Refuse()
	}
}

func deletedFile(t *testing.T, s service) {
	at := s.newSite(old)
	a := s.open(at.url, conditions{})
	s.awaitSaved(old)
	s.remove()
	s.awaitSaved(old)
	s.remove()
	a.stop()
	s.awaitSaved(old)

	at.Refuse()
	const saved = "2020-01-02T03:04:05Z"
	s.edit("saved", saved)
	s.open(at.url, conditions{}).usesFile(old)
	s.remove()
	s.awaitSaved(old)
	if got := s.fields()["saved"]; got != saved {
		t.Errorf("keys from the file are now dated %v, want %s", got, saved)
	}
}

// fileOwner: root leaves the file to the service's user. Any other user replaces a file that it
// cannot even read.
func fileOwner(t *testing.T, s service) {
	at, owner := s.newPrimedSite(), os.Geteuid()
	err := os.Chmod(s.path, 0o060)
	if owner == 0 && err == nil {
		owner = 1001
		err = os.Chown(s.path, owner, owner)
	}
	if err != nil {
		t.Fatal(err)
	}
	at.put("app.a", "new")
	s.runOnce(at, changed)
	info, err := os.Stat(s.path)
	if err != nil {
		t.Fatal(err)
	}
	if got := int(info.Sys().(*syscall.Stat_t).Uid); got != owner || info.Mode() != 0o600 {
		t.Errorf("the file has the owner %d and the mode %v, want %d and 0600", got, info.Mode(), owner)
	}
}

// untrustedFile: its keys are not used, and the next ones are not saved under its owner's name.
func untrustedFile(t *testing.T, s service) {
	at := s.newPrimedSite()
	at.put("app.a", "new")
	primed := readFile(t, s.path)
	faults := map[string]func() error{"every user may write it": func() error { return os.Chmod(s.path, 0o606) }}
	if os.Geteuid() == 0 { // only root can give a file away
		faults["it belongs to another user"] = func() error {
			return errors.Join(os.Chmod(filepath.Dir(s.path), 0o777|os.ModeSticky), os.Chown(s.path, 1001, 1001))
		}
	}
	for reason, apply := range faults {
		writeFile(t, s.path, primed)
		if err := apply(); err != nil {
			t.Fatal(err)
		}
		a := s.open(at.url, conditions{})
		a.awaitLog(reason)
		s.awaitSaved(changed)
		a.neverRanWith("app.a:old")
		a.stop()
		if info, err := os.Stat(s.path); err != nil || info.Mode() != 0o600 || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
			t.Errorf("the file is %+v, %v; want it to be ours, with the mode 0600", info, err)
		}
	}
}

// formlessFile: 0.20 saved the same keys, at the same revision, without their forms.
func formlessFile(t *testing.T, s service) {
	const form = `,"type":"string","spelling":"variable,1"`
	at := s.newSite(nil)
	putForm(t, at.Node, "app.a.b", "1", "type=string&spelling=variable,1")
	a := s.open(at.url, conditions{})
	s.awaitSaved(values{"app.a.b": "1"})
	a.stop()
	file := readFile(t, s.path)
	if !strings.Contains(file, form) {
		t.Fatalf("the file lacks the form: %s", file)
	}
	writeFile(t, s.path, strings.NewReplacer(form, "", `"forms":true,`, "").Replace(file))
	s.open(at.url, conditions{})
	wait.Eventually(t, "the file holds the form again", func() bool { return strings.Contains(readFile(t, s.path), form) })
}

// unwritableFile: only a regular file is replaced, and a failure causes one warning.
func unwritableFile(t *testing.T, s service) {
	if err := syscall.Mkfifo(s.path, 0o600); err != nil {
		t.Fatal(err)
	}
	at := s.newSite(old)
	a := s.open(at.url, conditions{})
	a.awaitLog("cannot write the cache file")
	at.put("app.a", "new")
	a.awaitCurrent(changed)
	s.remove()
	s.awaitSaved(changed)
	a.loggedOnce("cannot write the cache file")
}

// symbolicLink: its target need not exist yet.
func symbolicLink(t *testing.T, s service) {
	link := newService(t, s.language)
	if err := os.Symlink(s.path, link.path); err != nil {
		t.Fatal(err)
	}
	link.open(s.newSite(old).url, conditions{})
	s.awaitSaved(old)
}

// foreignLink: the service's user may write its cache directory, but must not make one run as root
// replace any other file.
func foreignLink(t *testing.T, s service) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a link to another user")
	}
	const user, precious = 1001, "not a cache file"
	link := newService(t, s.language)
	writeFile(t, s.path, precious)
	if err := errors.Join(os.Symlink(s.path, link.path), os.Lchown(link.path, user, user)); err != nil {
		t.Fatal(err)
	}
	link.open(s.newSite(old).url, conditions{}).awaitLog("another user's link")
	if got := readFile(t, s.path); got != precious {
		t.Errorf("the link's target now holds %s", got)
	}
	if err := os.Chown(filepath.Dir(s.path), user, user); err != nil {
		t.Fatal(err)
	}
	s.awaitSaved(old)
}

// movedLink: a deploy points current to a release with an older file. Root trusts another user's
// link only from the start.
func movedLink(t *testing.T, s service) {
	const user = 1001
	root, next := os.Geteuid() == 0, newService(t, s.language)
	current := filepath.Join(t.TempDir(), "current")
	repoint := func(to service) {
		err := os.Symlink(filepath.Dir(to.path), current+".new")
		if root {
			err = errors.Join(err, os.Lchown(current+".new", user, user))
		}
		if err := errors.Join(err, os.Rename(current+".new", current)); err != nil {
			t.Fatal(err)
		}
	}
	repoint(s)
	link, at := s, s.newSite(old)
	link.path = filepath.Join(current, filepath.Base(s.path))
	a := link.open(at.url, conditions{})
	s.awaitSaved(old)
	writeFile(t, next.path, readFile(t, s.path))
	at.put("app.a", "new")
	s.awaitSaved(changed)
	repoint(next)
	if root {
		a.awaitLog("have each deploy give the link")
		next.wantFile(old)
		if err := os.Chown(filepath.Dir(next.path), user, user); err != nil {
			t.Fatal(err)
		}
	}
	next.awaitSaved(changed)
}

// newLinkToSameFile: each release has the deploy user's link to one shared directory, which belongs
// to root.
func newLinkToSameFile(t *testing.T, s service) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a link to another user")
	}
	const user = 1001
	current := filepath.Join(t.TempDir(), "current")
	deploy := func() {
		release := t.TempDir()
		err := errors.Join(os.Symlink(filepath.Dir(s.path), release+"/cache"), os.Lchown(release+"/cache", user, user),
			os.Symlink(release, current+".new"), os.Rename(current+".new", current))
		if err != nil {
			t.Fatal(err)
		}
	}
	deploy()
	link, at := s, s.newSite(old)
	link.path = filepath.Join(current, "cache", filepath.Base(s.path))
	link.open(at.url, conditions{})
	s.awaitSaved(old)
	deploy()
	at.put("app.a", "new")
	s.awaitSaved(changed)
}

// usersMistake: the users file briefly has a wrong prefix, and then a wrong password.
func usersMistake(t *testing.T, s service) {
	users := filepath.Join(t.TempDir(), "users.conf")
	writeUsers(t, users, "right", "app")
	at := s.newSite(old, func(c *node.Config) { c.NATSConfig = users })
	a := s.open(at.url, conditions{password: "right"})
	for _, mistake := range []struct{ password, prefix, logged string }{
		{"right", "ap", noPermission},
		{"wrong", "app", wrongPassword},
	} {
		writeUsers(t, users, mistake.password, mistake.prefix)
		a.awaitMatch(mistake.logged)
		writeUsers(t, users, "right", "app")
		at.put("app.a", mistake.prefix)
		a.awaitCurrent(values{"app.a": mistake.prefix, "app.b": "old"})
	}
}

func everyKeyLost(t *testing.T, s service) {
	at := s.newSite(old)
	a := s.open(at.url, conditions{})
	s.awaitSaved(old)
	batch(t, at.Node, node.OpDelete("app.a"), node.OpDelete("app.b"))
	a.awaitLog("no keys")
	if s.language == runCommand {
		a.stop()
		s.wantFile(old)
	} else {
		a.awaitCurrent(values{})
		s.awaitSaved(values{})
	}
}

// frozenProcess: keepalives wait in the socket of a frozen process, whose connection then dies
// without a sign.
func frozenProcess(t *testing.T, s service) {
	const silence = 12 * time.Second // after which a client is stale at the latest
	at := s.newSite(old)
	apps := []*application{s.open(at.url, conditions{}), s.open(at.url, conditions{noCache: true})}
	for _, a := range apps {
		a.awaitCurrent(old)
		a.signal(syscall.SIGSTOP)
	}
	time.Sleep(silence + time.Second) // the freeze itself
	at.Stall(faultnet.ToClient)
	at.put("app.a", "new")
	for _, a := range apps {
		logged := len(a.stderr.String())
		a.signal(syscall.SIGCONT)
		thawed := time.Now()
		wait.Eventually(t, "the application logs that it is out of date", func() bool {
			// Timers need a moment to run. A client that believes the keepalives is current for the
			// whole silence.
			if since := time.Since(thawed); a.driver != nil && since > silence/4 && result[mirrored](a.driver, "peek").Stale == "" {
				t.Fatalf("%v after the thaw, the application is not stale", since)
			}
			return strings.Contains(a.stderr.String()[logged:], "out of date") && (a.driver == nil || result[mirrored](a.driver, "peek").Stale != "")
		})
	}
	at.Heal()
	for _, a := range apps {
		a.awaitCurrent(changed)
	}
}
