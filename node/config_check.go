package node

import (
	"cmp"
	"net"
	"regexp"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// problems are the errors in a configuration, each with one line.
type problems []error

func (p *problems) add(format string, args ...any) { p.note(errs.BadConfig(format, args...)) }

func (p *problems) note(err error) {
	if err != nil {
		*p = append(*p, err)
	}
}

// check sets defaults, and returns the first error in the configuration.
func (c *Config) check() error {
	c.defaults()
	if wrong := c.problems(); len(wrong) > 0 {
		return wrong[0]
	}
	return nil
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
