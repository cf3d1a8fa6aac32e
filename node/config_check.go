package node

import (
	"cmp"
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/node/internal/backups"
	"github.com/watchcast/watchcast/node/internal/broker"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/httpapi"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Check returns everything that is wrong with the configuration on this host, as one-line errors. Besides
// what [Start] rejects with [ErrConfig], it reports addresses that this host does not have, an unusable
// backup directory, a data directory that is unusable or belongs to another node, expired certificates, and
// leading or trailing whitespace in ClusterSecret. It starts and changes nothing. It ignores ports in use,
// because the node may be running.
func (c Config) Check() []error {
	c.defaults()
	wrong := c.problems()
	for _, a := range c.listens() {
		host, _, err := transport.SplitAddress(a.value)
		if err != nil {
			continue // problems has reported it
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
		if err != nil {
			wrong.note(errs.Listen(a.field, a.value, err))
			continue
		}
		l.Close()
	}
	c.checkExpiry(&wrong)
	wrong.note(c.blankSecret())
	if !c.InMemory {
		wrong.note(datadir.Check(c.DataDir, c.ID))
	}
	if _, err := os.Stat((&datadir.Dir{Path: c.DataDir}).Identity()); c.FromBackup != "" && (c.InMemory || errors.Is(err, fs.ErrNotExist)) {
		wrong.note(c.canBeginFrom())
	}
	if c.BackupDir != "" {
		if err := datadir.CheckExisting(c.BackupDir); err != nil {
			wrong.add("%s: %w", errs.Field("BackupDir"), backups.DirError(c.BackupDir, err))
		}
	}
	for i, err := range wrong {
		wrong[i] = configError(err)
	}
	return wrong
}

// Warnings returns one line for each setting that is valid but grants more access than it appears to, such as a deny
// rule in NATSConfig that another permission bypasses. [Start] logs the same warnings. Invalid settings are left to
// [Config.Check].
func (c Config) Warnings() (lines []string) {
	c.defaults()
	c.problems() // reads NATSConfig
	for _, line := range c.clients.Warnings(c.Subjects) {
		lines = append(lines, c.NATSConfig+": "+line)
	}
	if line := c.openRaftWarning(); line != "" {
		lines = append(lines, line)
	}
	return lines
}

// check sets defaults, and returns the first error in the configuration.
func (c *Config) check() error {
	c.defaults()
	if wrong := c.problems(); len(wrong) > 0 {
		return wrong[0]
	}
	return nil
}

// problems are the errors in a configuration, each with one line.
type problems []error

func (p *problems) add(format string, args ...any) { p.note(errs.BadConfig(format, args...)) }

func (p *problems) note(err error) {
	if err != nil {
		*p = append(*p, err)
	}
}

// problems returns all errors in the configuration that do not depend on this machine. It reads the
// files that the configuration names.
func (c *Config) problems() (wrong problems) {
	c.checkIdentity(&wrong)
	c.checkBroker(&wrong)
	c.checkAddresses(&wrong)
	c.checkSecret(&wrong)
	c.checkJoin(&wrong)
	c.checkTLS(&wrong)
	c.checkHTTP(&wrong)
	if err := c.Subjects.Check(); err != nil {
		wrong.add("%s: %w", errs.Field("Subjects"), err)
	}
	wrong.note(c.checkFiles())
	c.checkWatch(&wrong)
	return wrong
}

// semanticVersion is the regular expression of semver.org. The nats.go package micro requires such a
// version.
var semanticVersion = regexp.MustCompile(`^(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(?:-((?:0|[1-9]\d*|\d*[a-zA-Z-][0-9a-zA-Z-]*)(?:\.(?:0|[1-9]\d*|\d*[a-zA-Z-][0-9a-zA-Z-]*))*))?(?:\+([0-9a-zA-Z-]+(?:\.[0-9a-zA-Z-]+)*))?$`)

func (c *Config) checkIdentity(wrong *problems) {
	if !membership.ValidID(c.ID) {
		wrong.add("%s is %q; use up to 64 letters, digits, dashes and underscores", errs.Field("ID"), c.ID)
	}
	if !semanticVersion.MatchString(c.Version) {
		wrong.add("%s is %q; use a semantic version, such as 1.2.3", errs.Field("Version"), c.Version)
	}
	if c.InMemory && c.DataDir != "" {
		wrong.add("%s and %s %q are mutually exclusive", errs.Field("InMemory"), errs.Field("DataDir"), c.DataDir)
	}
	if c.ElectionTimeout < 50*time.Millisecond || c.ElectionTimeout > time.Minute {
		wrong.add("%s is %v; use 50ms to 1m", errs.Field("ElectionTimeout"), c.ElectionTimeout)
	}
	if c.MaxLogBytes < consensus.MinLogBytes {
		wrong.add("%s is %d; use %d or more", errs.Field("MaxLogBytes"), c.MaxLogBytes, consensus.MinLogBytes)
	}
	if c.MaxDataBytes < 0 {
		wrong.add("%s is %d; pass a positive number of bytes, or 0 to derive it from the available memory", errs.Field("MaxDataBytes"), c.MaxDataBytes)
	}
	if c.MaxRestoreBytes < 1 {
		wrong.add("%s is %d; use 1 or more", errs.Field("MaxRestoreBytes"), c.MaxRestoreBytes)
	}
	if c.BackupEvery < time.Second {
		wrong.add("%s is %v; use 1s or more", errs.Field("BackupEvery"), c.BackupEvery)
	}
	if c.BackupKeep < 1 {
		wrong.add("%s is %d; use 1 or more", errs.Field("BackupKeep"), c.BackupKeep)
	}
	if _, ok := c.Peers[c.ID]; !ok && len(c.Peers) > 0 && len(c.AutoJoin) == 0 {
		wrong.add("%s do not include this node, %q; list every initial member of the cluster with its Raft address", errs.Field("Peers"), c.ID)
	}
}

func (c *Config) checkBroker(wrong *problems) {
	if c.MaxPayload < 64<<10 || c.MaxPayload > 64<<20 {
		wrong.add("%s is %d; use %d to %d bytes", errs.Field("MaxPayload"), c.MaxPayload, 64<<10, 64<<20)
	}
	if c.NATSURL != "" && (c.NATS != "" || c.NATSConfig != "" || c.Routes != "" || len(c.JoinRoutes) > 0) {
		wrong.add("%s selects external NATS; omit %s, %s, %s and %s, which apply only to the embedded NATS server", errs.Field("NATSURL"), errs.Field("NATS"), errs.Field("NATSConfig"), errs.Field("Routes"), errs.Field("JoinRoutes"))
	}
	external := c.external()
	wrong.note(external.Check())
	if c.NATSConfig != "" {
		var err error
		c.clients, err = broker.ReadConfig(c.NATSConfig, c.Subjects)
		wrong.note(err)
		if c.clients.SecuresRoutes() && c.Routes == "" {
			wrong.add("%s sets cluster.tls, which needs %s, the address on which this node's NATS server listens for routes", errs.Field("NATSConfig"), errs.Field("Routes"))
		}
	}
	if len(c.JoinRoutes) > 0 && c.Routes == "" {
		wrong.add("%s need %s, the address on which this node's NATS server listens for routes", errs.Field("JoinRoutes"), errs.Field("Routes"))
	}
}

// address is an address on which the node listens, and the field that has it.
type address struct {
	field errs.Field
	value string
}

// listens returns the addresses on which the node will listen.
func (c *Config) listens() (all []address) {
	for _, a := range []address{{"NATS", c.NATS}, {"NATSConfig", c.clients.Websocket()}, {"Routes", c.Routes}, {"Raft", c.Raft}, {"HTTP", c.HTTP}} {
		if a.value != "" && (a.field != "HTTP" || a.value != Off) {
			all = append(all, a)
		}
	}
	return all
}

// checkAddresses refuses malformed addresses. Without Insecure it also refuses addresses that other
// machines can reach and where clients need no credentials.
func (c *Config) checkAddresses(wrong *problems) {
	for _, a := range c.listens() {
		host, _, err := transport.SplitAddress(a.value)
		switch {
		case err != nil:
			wrong.add("%s is %q; use host:port", a.field, a.value)
		case c.Insecure || loopback(host):
		case a.field == "NATS" && !c.clients.HasUsers():
			wrong.add("%s is %q, which other hosts can reach, and clients need no credentials; use a loopback address, list users in %s, or set %s", a.field, a.value, errs.Field("NATSConfig"), errs.Field("Insecure"))
		case a.field == "NATSConfig" && !c.clients.HasUsers():
			wrong.add("%s has a websocket at %q, which other hosts can reach, and clients need no credentials; use a loopback address, list users, or set %s", a.field, a.value, errs.Field("Insecure"))
		case a.field == "HTTP" && !c.privateHTTP():
			wrong.add("%s is %q, which other hosts can reach, and clients need no token; use a loopback address, set %s, or set %s", a.field, a.value, errs.Field("HTTPTokenFile"), errs.Field("Insecure"))
		}
	}
	taken := make(map[string]string) // ids by address
	for _, id := range c.peerIDs() {
		other, twice := taken[c.Peers[id]]
		taken[c.Peers[id]] = id
		_, port, err := transport.SplitAddress(c.Peers[id])
		if !membership.ValidID(id) {
			wrong.add("%s include the node %q; use IDs of up to 64 letters, digits, dashes and underscores", errs.Field("Peers"), id)
		} else if err != nil {
			wrong.add("%s specify %q for %q; use host:port", errs.Field("Peers"), c.Peers[id], id)
		} else if port == 0 && len(c.Peers) > 1 {
			wrong.add("%s specify %q for %q, but with port 0 the other nodes cannot know the port; use a fixed port for each node", errs.Field("Peers"), c.Peers[id], id)
		} else if twice {
			wrong.add("%s specify %q for both %q and %q; each node needs its own address", errs.Field("Peers"), c.Peers[id], other, id)
		}
	}
	for _, addr := range c.JoinRoutes {
		if _, _, err := transport.SplitAddress(addr); err != nil {
			wrong.add("%s contains %q; use host:port", errs.Field("JoinRoutes"), addr)
		}
	}
}

func loopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

// checkSecret refuses a secret that is too short, or has no use.
func (c *Config) checkSecret(wrong *problems) {
	if c.ClusterSecretFile != "" {
		if _, err := c.secrets(); err != nil {
			wrong.add("%s: %w", errs.Field("ClusterSecretFile"), err)
		}
		if c.ClusterSecret != "" {
			wrong.add("%s and %s are mutually exclusive; put the secret in the file and omit the other option", errs.Field("ClusterSecret"), errs.Field("ClusterSecretFile"))
		}
		return
	}
	for _, field := range []errs.Field{"Raft", "Routes"} {
		if c.Certs == "" && c.secured(field) && len(c.ClusterSecret) < secureSecret {
			wrong.add("%s is %q, which other hosts can reach, and %s is %d bytes; use the same secret of at least %d bytes on every node, use %s, or set %s",
				field, c.addressOf(field), errs.Field("ClusterSecret"), len(c.ClusterSecret), secureSecret, errs.Field("Certs"), errs.Field("Insecure"))
			return
		}
	}
	switch {
	case c.ClusterSecret == "" && (c.Insecure || c.Certs != ""):
	case c.Routes != "" && len(c.ClusterSecret) < plainSecret:
		wrong.add("%s is %d bytes; NATS servers that form routes need the same secret of at least %d bytes", errs.Field("ClusterSecret"), len(c.ClusterSecret), plainSecret)
	case c.Routes == "" && c.Raft == "" && c.ClusterSecret != "" && c.Join == "":
		wrong.add("%s applies to connections between nodes, and this node has none; set %s, the address this node listens on for other nodes, or omit it", errs.Field("ClusterSecret"), errs.Field("Raft"))
	}
}

// blankSecret reports white space at an end of ClusterSecret. It is part of the secret, because nodes of
// older versions do not remove it. Usually it is the end of a line in the file that the secret is from.
func (c *Config) blankSecret() error {
	if strings.TrimSpace(c.ClusterSecret) == c.ClusterSecret {
		return nil
	}
	return errs.BadConfig("%s has leading or trailing whitespace, which is part of the secret, so a node without it is rejected; remove it on every node, or keep it on every node", errs.Field("ClusterSecret"))
}

// checkJoin refuses settings with which a node cannot join. The Raft address becomes part of the
// cluster's configuration, so other nodes must be able to dial it, also after a restart.
func (c *Config) checkJoin(wrong *problems) {
	if c.RaftAdvertise != "" && !transport.Dialable(c.RaftAdvertise) {
		wrong.add("%s is %q; use the host:port at which the other nodes reach this one", errs.Field("RaftAdvertise"), c.RaftAdvertise)
	}
	if c.RaftAdvertise != "" && c.Raft == "" {
		wrong.add("%s needs %s, the address on which this node listens for other nodes", errs.Field("RaftAdvertise"), errs.Field("Raft"))
	}
	if own, ok := c.Peers[c.ID]; ok && c.RaftAdvertise != "" && c.RaftAdvertise != own {
		wrong.add("%s is %q, but %s specify %q for this node; use one address", errs.Field("RaftAdvertise"), c.RaftAdvertise, errs.Field("Peers"), own)
	}
	if len(c.AutoJoin) > 0 {
		c.checkAutoJoin(wrong)
		return
	}
	if c.Join == "" {
		if c.JoinCA != "" {
			wrong.add("%s applies only to a node that joins a running cluster; set %s, or omit it", errs.Field("JoinCA"), errs.Field("Join"))
		}
		if c.Nonvoter {
			wrong.add("%s applies only to a node that joins a running cluster; set %s, or omit it", errs.Field("Nonvoter"), errs.Field("Join"))
		}
		return
	}
	if u, err := url.Parse(c.Join); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" {
		wrong.add("%s is %q; use the address of a node, such as 10.0.0.1, or its HTTP URL, such as http://127.0.0.1:8080", errs.Field("Join"), c.Join)
	}
	if c.JoinCA != "" {
		if _, err := textfile.CertPool(c.JoinCA); err != nil {
			wrong.add("%s: %w", errs.Field("JoinCA"), err)
		}
	}
	if len(c.Peers) > 0 {
		wrong.add("%s and %s are mutually exclusive: a node either joins a running cluster or bootstraps a new one", errs.Field("Join"), errs.Field("Peers"))
	}
	c.checkJoinAddress(wrong, "Join")
}

// checkAutoJoin is checkJoin for AutoJoin.
func (c *Config) checkAutoJoin(wrong *problems) {
	const option = errs.Field("AutoJoin")
	for _, address := range c.AutoJoin {
		if !transport.Dialable(address) {
			wrong.add("%s contains %q; pass a DNS name that resolves to all nodes, or their Raft addresses", option, address)
		}
	}
	for _, other := range []struct {
		field errs.Field
		value string
	}{{"Join", c.Join}, {"JoinCA", c.JoinCA}, {"FromBackup", c.FromBackup}} {
		if other.value != "" {
			wrong.add("%s and %s are mutually exclusive; remove one of them", option, other.field)
		}
	}
	if c.Nonvoter && !c.joinsOnly() {
		wrong.add("%s is set, but %s list %q as an initial member, which votes; remove one of them", errs.Field("Nonvoter"), errs.Field("Peers"), c.ID)
	}
	c.checkJoinAddress(wrong, option)
}

// checkJoinAddress checks that the cluster can dial this node once it has joined because of option.
func (c *Config) checkJoinAddress(wrong *problems, option errs.Field) {
	if _, port, err := transport.SplitAddress(c.Raft); c.Raft == "" {
		wrong.add("%s needs %s, the address on which this node listens for other nodes", option, errs.Field("Raft"))
	} else if err == nil && port == 0 && c.RaftAdvertise == "" {
		wrong.add("%s needs a fixed address at which other nodes reach this node, but %s is %q, whose port changes on every start; set a port, or %s", option, errs.Field("Raft"), c.Raft, errs.Field("RaftAdvertise"))
	} else if err == nil && !transport.Dialable(c.raftAdvertise()) {
		wrong.add("%s needs an address at which other nodes reach this node, but %s is %q; set %s, or a %s with host and port", option, errs.Field("Raft"), c.Raft, errs.Field("RaftAdvertise"), errs.Field("Raft"))
	}
}

// checkTLS refuses certificates that other nodes would not accept.
func (c *Config) checkTLS(wrong *problems) {
	if c.Certs != "" {
		if _, err := transport.SharedTLS(c.Certs, noSecrets, c.Logger); err != nil {
			wrong.add("%s: %w", errs.Field("Certs"), err)
		}
	}
	switch f := c.RaftTLS; {
	case !f.on():
	case f.Cert == "" || f.Key == "" || f.CA == "":
		wrong.add("%s: Cert is %q, Key is %q and CA is %q; set all three files or none", errs.Field("RaftTLS"), f.Cert, f.Key, f.CA)
	case c.Raft == "":
		wrong.add("%s needs %s, the address this node listens on for other nodes", errs.Field("RaftTLS"), errs.Field("Raft"))
	default:
		if _, err := transport.NewTLS(transport.TLSFiles(f), c.raftAdvertise(), c.Logger); err != nil {
			wrong.add("%s: %w", errs.Field("RaftTLS"), err)
		}
	}
}

func (c *Config) checkHTTP(wrong *problems) {
	if c.HTTPTLS != (HTTPTLS{}) {
		wrong.note(c.httpTLS().Check())
		if c.HTTP == Off {
			wrong.add("%s applies to %s, which is disabled; set an address, or omit it", errs.Field("HTTPTLS"), errs.Field("HTTP"))
		}
	}
	for _, origin := range c.HTTPOrigins {
		if err := httpapi.CheckOrigin(origin); err != nil {
			wrong.add("%s: %w", errs.Field("HTTPOrigins"), err)
		}
	}
	if c.HTTPUsersOnly && !c.clients.HTTPUsers(c.Subjects).Any() {
		wrong.add("%s needs users with passwords; list them in the %s file", errs.Field("HTTPUsersOnly"), errs.Field("NATSConfig"))
	}
	if _, err := os.Stat(filepath.Dir(c.WriteLog)); err != nil {
		wrong.add("%s: %w", errs.Field("WriteLog"), err)
	}
	if _, err := c.httpToken(); err != nil {
		wrong.add("%s: %w", errs.Field("HTTPTokenFile"), err)
	}
}

// checkWatch refuses options that package fanout does not accept. It creates a ring, a registry and a
// dispatcher to find out, which is cheap while they are small.
func (c *Config) checkWatch(wrong *problems) {
	options := c.Ring
	options.Slots = cmp.Or(options.Slots, 1) // the default is right, and large
	ring, ringErr := fanout.NewRing(options)
	registry, registryErr := fanout.NewRegistry(c.Watchers)
	for _, err := range []error{ringErr, registryErr} {
		if err != nil {
			wrong.note(badOption(err))
		}
	}
	if ringErr != nil || registryErr != nil {
		return
	}
	if _, err := fanout.NewDispatcher(ring, registry, fanout.DispatcherOptions{ProgressInterval: c.ProgressInterval}); err != nil {
		wrong.note(badOption(err))
	}
}

// checkExpiry reports expired certificates that clients would refuse. Start itself refuses expired
// certificates for other nodes.
func (c *Config) checkExpiry(wrong *problems) {
	shown := map[errs.Field][]tls.Certificate{"NATSConfig": c.clients.Certificates()}
	if c.HTTPTLS != (HTTPTLS{}) {
		if cert, err := textfile.KeyPair(c.HTTPTLS.Cert, c.HTTPTLS.Key); err == nil {
			shown["HTTPTLS"] = []tls.Certificate{cert}
		}
	}
	now := time.Now()
	for field, certs := range shown {
		for _, cert := range certs {
			if leaf := cert.Leaf; leaf != nil && (now.Before(leaf.NotBefore) || now.After(leaf.NotAfter)) {
				wrong.add("%s: the certificate of %s is valid only from %s to %s; replace it",
					field, leaf.Subject, leaf.NotBefore.Format(time.DateTime), leaf.NotAfter.Format(time.DateTime))
			}
		}
	}
}
