package node

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/inside"
)

// TestBadConfig: each error wraps ErrConfig, and is one line with the field, its value and the
// remedy.
func TestBadConfig(t *testing.T) {
	peers := map[string]string{DefaultID: "127.0.0.1:7000"}
	for _, c := range []struct {
		name     string
		config   Config
		mentions []string
	}{
		{"id with a dot", Config{ID: "a.b"}, []string{"ID", `"a.b"`, "letters, digits, dashes"}},
		{"id with a space", Config{ID: "a b"}, []string{"ID", `"a b"`}},
		{"id too long", Config{ID: strings.Repeat("x", 65)}, []string{"ID", "64"}},
		{"id not ASCII", Config{ID: "nöde"}, []string{"ID", `"nöde"`}},
		{"version with a letter before it", Config{Version: "v1.2.3"}, []string{"Version", `"v1.2.3"`, "such as 1.2.3"}},
		{"memory and a directory", Config{InMemory: true, DataDir: "here"}, []string{"InMemory", "DataDir", `"here"`, "mutually exclusive"}},
		{"peers without this node", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{"other": "127.0.0.1:7001"}}, []string{"Peers", `"node-1"`, "list every initial member of the cluster"}},
		{"election timeout", Config{ElectionTimeout: time.Millisecond}, []string{"ElectionTimeout", "1ms", "50ms"}},
		{"short beacon period", Config{BeaconPeriod: time.Millisecond}, []string{"BeaconPeriod", "1ms", "1s to 30s"}},
		{"long beacon period", Config{BeaconPeriod: time.Minute}, []string{"BeaconPeriod", "1m0s", "1s to 30s"}},
		{"peers without a secret", Config{Peers: peers}, []string{"ClusterSecret", "0 bytes", "at least 8"}},
		{"peers that others reach without a secret", Config{Peers: map[string]string{DefaultID: "10.0.0.1"}}, []string{"Raft", `"10.0.0.1:7000"`, "other hosts can reach", "ClusterSecret", "0 bytes", "at least 16", "Insecure"}},
		{"peers that others reach with a short secret", Config{Peers: map[string]string{DefaultID: "10.0.0.1"}, ClusterSecret: "fifteen bytes.."}, []string{"Raft", `"10.0.0.1:7000"`, "ClusterSecret", "15 bytes", "at least 16"}},
		{"malformed peer address", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "http://127.0.0.1"}}, []string{"Peers", `"node-1"`, `"http://127.0.0.1"`, "host:port"}},
		{"join a malformed address", Config{Join: "10.0.0.1, 10.0.0.2", Raft: "127.0.0.1:7000"}, []string{"Join", "10.0.0.1, 10.0.0.2", "such as 10.0.0.1", "http://127.0.0.1:8080"}},
		{"join a NATS URL", Config{Join: "nats://127.0.0.1:4222", Raft: "127.0.0.1:7000"}, []string{"Join", `"nats://127.0.0.1:4222"`, "HTTP URL"}},
		{"join a path", Config{Join: "http://127.0.0.1:8080/v1/members", Raft: "127.0.0.1:7000"}, []string{"Join", "HTTP URL"}},
		{"join without Raft", Config{Join: "http://127.0.0.1:8080"}, []string{"Join", "Raft", "the address"}},
		{"peers at one address", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "127.0.0.1:7000", "b": "127.0.0.1"}}, []string{"Peers", `"127.0.0.1:7000"`, `"b"`, `"node-1"`, "its own address"}},
		{"peer with a space in its id", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "127.0.0.1:7000", "b 2": "127.0.0.1:7001"}}, []string{"Peers", `"b 2"`, "letters"}},
		{"peer with a space in its address", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "127.0.0.1:7000", "b": " 127.0.0.1:7001"}}, []string{"Peers", `" 127.0.0.1:7001"`, "host:port"}},
		{"peer with a port alone", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "127.0.0.1:7000", "b": "7001"}}, []string{"Peers", `"7001"`, "host:port"}},
		{"Raft with a port alone", Config{Raft: "7000"}, []string{"Raft", `"7000"`, "host:port"}},
		{"join and bootstrap", Config{Join: "http://127.0.0.1:8080", Raft: "127.0.0.1:7000", Peers: peers}, []string{"Join", "Peers", "mutually exclusive"}},
		{"join on any port", Config{Join: "http://127.0.0.1:8080", Raft: "127.0.0.1:0"}, []string{"Join", `"127.0.0.1:0"`, "port changes on every start", "RaftAdvertise"}},
		{"peers on any port", Config{Raft: "127.0.0.1:0", Peers: map[string]string{DefaultID: "127.0.0.1:0", "b": "127.0.0.1:7001"}}, []string{"Peers", `"127.0.0.1:0"`, `"node-1"`, "with port 0 the other nodes cannot know the port"}},
		{"join on every address", Config{Join: "http://127.0.0.1:8080", Raft: ":7000", Insecure: true}, []string{"Join", `":7000"`, "RaftAdvertise"}},
		{"auto-join a URL", Config{AutoJoin: []string{"http://n1:8080"}, Raft: "127.0.0.1:7000"}, []string{"AutoJoin", `"http://n1:8080"`, "DNS name"}},
		{"auto-join and join", Config{AutoJoin: []string{"nodes"}, Join: "n1", Raft: "127.0.0.1:7000"}, []string{"AutoJoin", "and Join are mutually exclusive"}},
		{"auto-join from a backup", Config{AutoJoin: []string{"nodes"}, FromBackup: "a.backup", Raft: "127.0.0.1:7000"}, []string{"AutoJoin", "FromBackup"}},
		{"auto-join without Raft", Config{AutoJoin: []string{"nodes"}}, []string{"AutoJoin", "Raft"}},
		{"auto-join on every address", Config{AutoJoin: []string{"nodes"}, Raft: ":7000", Insecure: true}, []string{"AutoJoin", "RaftAdvertise"}},
		{"initial member without a vote", Config{ID: "n1", AutoJoin: []string{"nodes"}, Peers: map[string]string{"n1": "127.0.0.1"}, ClusterSecret: longSecret, Nonvoter: true},
			[]string{"Nonvoter", "Peers", "initial member"}},
		{"non-voter of nothing", Config{Nonvoter: true}, []string{"Nonvoter", "Join"}},
		{"advertised without Raft", Config{RaftAdvertise: "127.0.0.1:7000"}, []string{"RaftAdvertise", "Raft"}},
		{"advertised everywhere", Config{Raft: "127.0.0.1:7000", RaftAdvertise: "0.0.0.0:7000"}, []string{"RaftAdvertise", `"0.0.0.0:7000"`, "host:port"}},
		{"advertised twice", Config{Raft: "127.0.0.1:7000", RaftAdvertise: "127.0.0.1:7009", Peers: peers}, []string{"RaftAdvertise", "127.0.0.1:7009", "127.0.0.1:7000", "use one address"}},
		{"payload too small", Config{MaxPayload: 1000}, []string{"MaxPayload", "1000", "65536", "67108864"}},
		{"payload too large", Config{MaxPayload: 65 << 20}, []string{"MaxPayload", "68157440", "67108864"}},
		{"payload negative", Config{MaxPayload: -1}, []string{"MaxPayload", "-1"}},
		{"clients negative", Config{MaxClients: -1}, []string{"MaxClients", "-1", "1 or more"}},
		{"more clients than files", Config{MaxClients: 200, tuning: inside.Tuning{OpenFiles: 256}}, []string{"MaxClients", "200", "256", "128", "lower it", "ulimit -n"}},
		{"clients of an external broker", Config{NATSURL: "nats://127.0.0.1:4222", MaxClients: 5}, []string{"MaxClients", "NATSURL", "omit it"}},
		{"two brokers", Config{NATSURL: "nats://127.0.0.1:4222", NATS: "127.0.0.1:4223"}, []string{"NATSURL", "omit", "NATS"}},
		{"external brokers of no URL", Config{NATSURL: ", ,"}, []string{"NATSURL", `", ,"`, "use a NATS URL"}},
		{"a publisher at no URL", Config{NATSURL: "nats://127.0.0.1:4222", NATSPublisherURL: ","}, []string{"NATSPublisherURL", `","`, "use a NATS URL"}},
		{"external broker and routes", Config{NATSURL: "nats://127.0.0.1:4222", Routes: "127.0.0.1:6222", ClusterSecret: "long enough"}, []string{"NATSURL", "Routes"}},
		{"external broker and joined routes", Config{NATSURL: "nats://127.0.0.1:4222", JoinRoutes: []string{"127.0.0.1:6222"}}, []string{"NATSURL", "JoinRoutes"}},
		{"joined routes only", Config{JoinRoutes: []string{"127.0.0.1:6222"}}, []string{"JoinRoutes", "Routes", "the address"}},
		{"routes without a secret", Config{Routes: "127.0.0.1:6222"}, []string{"ClusterSecret", "0 bytes", "at least 8"}},
		{"a secret without routes", Config{ClusterSecret: "long enough"}, []string{"ClusterSecret", "set Raft"}},
		{"a secret for an external broker", Config{NATSURL: "nats://127.0.0.1:4222", ClusterSecret: "long enough"}, []string{"ClusterSecret", "Raft", "omit it"}},
		{"routes with a short secret", Config{Routes: "127.0.0.1:6222", ClusterSecret: "secret!"}, []string{"ClusterSecret", "7 bytes", "at least 8"}},
		{"malformed joined route", Config{Routes: "127.0.0.1:6222", ClusterSecret: "long enough", JoinRoutes: []string{"over there"}}, []string{"JoinRoutes", `"over there"`, "host:port"}},
		{"NATS at an HTTP URL", Config{NATS: "http://127.0.0.1"}, []string{"NATS", `"http://127.0.0.1"`, "host:port"}},
		{"NATS with TLS but no certificate", Config{NATS: "tls://127.0.0.1"}, []string{"NATS", "tls://", "NATSConfig"}},
		{"NATS with a named port", Config{NATS: "127.0.0.1:nats"}, []string{"NATS", `"127.0.0.1:nats"`, "host:port"}},
		{"NATS with a port too high", Config{NATS: "127.0.0.1:65536"}, []string{"NATS", `"127.0.0.1:65536"`, "host:port"}},
		{"NATS with a negative port", Config{NATS: "127.0.0.1:-1"}, []string{"NATS", `"127.0.0.1:-1"`, "host:port"}},
		{"Routes switched off", Config{Routes: Off, ClusterSecret: "long enough for any address"}, []string{"Routes", `"off"`, "host:port"}},
		{"profiles without HTTP", Config{HTTP: Off, HTTPPprof: true}, []string{"HTTPPprof", "disabled"}},
		{"NATS for all", Config{NATS: "0.0.0.0:4222"}, []string{"NATS", `"0.0.0.0:4222"`, "loopback", "Insecure"}},
		{"NATS on every interface", Config{NATS: ":4222"}, []string{"NATS", `":4222"`, "loopback", "Insecure"}},
		{"NATS on every IPv6 interface", Config{NATS: "[::]:4222"}, []string{"NATS", `"[::]:4222"`, "Insecure"}},
		{"NATS on a name", Config{NATS: "example.com:4222"}, []string{"NATS", `"example.com:4222"`, "Insecure"}},
		{"HTTP for all", Config{HTTP: "0.0.0.0:8080"}, []string{"HTTP", `"0.0.0.0:8080"`, "Insecure"}},
		{"HTTP with an empty port", Config{HTTP: "localhost:"}, []string{"HTTP", `"localhost:"`, "host:port"}},
		{"Raft for all", Config{Raft: "10.0.0.1:7000"}, []string{"Raft", `"10.0.0.1:7000"`, "Insecure"}},
		{"routes for all", Config{Routes: "10.0.0.1:6222", ClusterSecret: "long enough"}, []string{"Routes", `"10.0.0.1:6222"`, "Insecure"}},
		{"subject root with a wildcard", Config{Subjects: nats.Subjects{Watch: "a.*"}}, []string{`"a.*"`}},
		{"subject roots in each other", Config{Subjects: nats.Subjects{Watch: "kv.watch"}}, []string{`"kv.watch"`, `"kv"`}},
		{"ring of negative size", Config{Ring: fanout.RingOptions{Slots: -1}}, []string{"Slots", "-1"}},
		{"buffer of negative size", Config{Watchers: fanout.RegistryOptions{Buffer: -1}}, []string{"Buffer", "-1"}},
		{"too few watchers", Config{Watchers: fanout.RegistryOptions{MaxWatchers: -1}}, []string{"MaxWatchers", "-1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.config.DataDir == "" && !c.config.InMemory {
				c.config.DataDir = t.TempDir()
			}
			n, err := Start(wait.Bounded(t), c.config)
			if err == nil {
				stop(t, n)
			}
			errstest.OneLine(t, err, ErrConfig, c.mentions...)
			bad, ok := errors.AsType[*ConfigError](err)
			if !ok || len(bad.Fields) == 0 {
				t.Fatalf("the error %v specifies no field", err)
			}
			for _, name := range bad.Fields {
				if _, known := reflect.TypeFor[Config]().FieldByName(name); !known && !strings.Contains(name, "Options.") {
					t.Errorf("Config has no field %s", name)
				}
				if !strings.Contains(err.Error(), name) {
					t.Errorf("the error %v does not mention %s", err, name)
				}
			}
		})
	}
}

// TestConfigErrorCause: a ConfigError wraps the error that caused it.
func TestConfigErrorCause(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.HTTPTokenFile = filepath.Join(t.TempDir(), "absent")
	_, err := Start(wait.Bounded(t), config)
	bad, ok := errors.AsType[*ConfigError](err)
	if !ok || !errors.Is(err, ErrConfig) || !errors.Is(err, fs.ErrNotExist) || !slices.Equal(bad.Fields, []string{"HTTPTokenFile"}) {
		t.Errorf("start with a missing token file = %v, want ErrConfig for HTTPTokenFile", err)
	}
}

// TestGoodConfig: these configurations must be accepted.
func TestGoodConfig(t *testing.T) {
	for _, c := range []struct {
		name   string
		config Config
	}{
		{"nothing", Config{}},
		{"loopback by name", Config{NATS: "localhost:4222", HTTP: "localhost:0"}},
		{"loopback of IPv6", Config{NATS: "[::1]:4222"}},
		{"any loopback address", Config{NATS: "127.8.8.8:4222"}},
		{"no HTTP", Config{HTTP: Off}},
		{"public addresses with Insecure", Config{NATS: "0.0.0.0:4222", HTTP: ":8080", Raft: ":7000", Insecure: true}},
		{"peers elsewhere", Config{Raft: "127.0.0.1:7000", Peers: map[string]string{DefaultID: "127.0.0.1:7000", "n2": "n2.example.com:7000"}}},
		{"join", Config{Join: "http://user:secret@n1.example.com:8080/", Raft: "127.0.0.1:7000"}},
		{"join from a container", Config{Join: "https://n1:8080", Raft: ":7000", RaftAdvertise: "n4:7000", Nonvoter: true, Insecure: true}},
		{"external broker", Config{NATSURL: "nats://user:secret@example.com:4222"}},
		{"limits of the payload", Config{MaxPayload: 64 << 10}},
	} {
		if err := c.config.check(); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// TestAddressesAreCompleted: every address may omit its default port, or be written as a URL.
func TestAddressesAreCompleted(t *testing.T) {
	c := Config{
		NATS: "nats://0.0.0.0", HTTP: "localhost", Raft: "tcp://0.0.0.0:7001", RaftAdvertise: "n1", Routes: "::",
		JoinRoutes: []string{"nats-route://n2:6223", "n3"}, Insecure: true, ClusterSecret: longSecret,
	}
	if err := c.check(); err != nil {
		t.Fatal(err)
	}
	got := append([]string{c.NATS, c.HTTP, c.Raft, c.RaftAdvertise, c.Routes}, c.JoinRoutes...)
	if want := strings.Fields("0.0.0.0:4222 localhost:8080 0.0.0.0:7001 n1:7001 [::]:6222 n2:6223 n3:6222"); !slices.Equal(got, want) {
		t.Errorf("the addresses are %q, want %q", got, want)
	}
}

func TestDefaults(t *testing.T) {
	var c Config
	if err := c.check(); err != nil {
		t.Fatal(err)
	}
	if c.ID != DefaultID || c.DataDir != DefaultDataDir || c.NATS != DefaultNATS || c.HTTP != DefaultHTTP ||
		c.MaxPayload != 1<<20 || c.Subjects.Watch != "watch" || c.Subjects.KV != "kv" || c.Logger == nil {
		t.Errorf("unexpected defaults: %+v", c)
	}
	c = Config{InMemory: true, NATSURL: "nats://127.0.0.1:4222"}
	if err := c.check(); err != nil || c.DataDir != "" || c.NATS != "" {
		t.Errorf("in memory with external NATS: %+v, %v; want no DataDir and no NATS address", c, err)
	}
}

func TestUnreachableNATSHidesCredentials(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.NATS = ""
	for _, credentials := range []string{"user:secret", "secret", "user:secret%", "user:secret"} {
		config.NATSURL = "nats://" + credentials + "@" + freeport.Address(t)
		_, err := Start(wait.Bounded(t), config)
		if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "connect to the NATS server at nats://127.0.0.1:") {
			t.Errorf("start with an unreachable NATS server, as %s: %v; want the address without the password", credentials, err)
		}
	}
}

const longSecret = "sixteen bytes..."

// TestClusterDefaults: an ID, the peers and a secret are enough for a cluster. A complete
// configuration gets no defaults.
func TestClusterDefaults(t *testing.T) {
	three := map[string]string{"n1": "10.0.0.1", "n2": "n2.example.com", "n3": "fd00::3"}
	with := func(change func(*Config)) Config {
		c := Config{ID: "n1", Peers: three, ClusterSecret: longSecret}
		change(&c)
		return c
	}
	for _, c := range []struct {
		name         string
		config       Config
		raft, routes string
		join         []string
	}{
		{"nothing else", with(func(*Config) {}), "10.0.0.1:7000", "10.0.0.1:6222", []string{"n2.example.com:6222", "[fd00::3]:6222"}},
		{"listening everywhere", with(func(c *Config) { c.Raft = ":7000" }), ":7000", ":6222", []string{"n2.example.com:6222", "[fd00::3]:6222"}},
		{"routes elsewhere", with(func(c *Config) { c.Routes = "10.0.0.1:1" }), "10.0.0.1:7000", "10.0.0.1:1", []string{"n2.example.com:6222", "[fd00::3]:6222"}},
		{"routes of one", with(func(c *Config) { c.JoinRoutes = []string{"n2.example.com:1"} }), "10.0.0.1:7000", "10.0.0.1:6222", []string{"n2.example.com:1"}},
		{"external NATS", with(func(c *Config) { c.NATSURL = "nats://10.0.0.9" }), "10.0.0.1:7000", "", nil},
		{"insecure", with(func(c *Config) { c.ClusterSecret, c.Insecure = "", true }), "10.0.0.1:7000", "10.0.0.1:6222", []string{"n2.example.com:6222", "[fd00::3]:6222"}},
		{"joining", Config{Join: "http://10.0.0.1:8080", Raft: "10.0.0.4:7000", ClusterSecret: longSecret}, "10.0.0.4:7000", "10.0.0.4:6222", []string{"10.0.0.1:6222"}},

		{"complete: alone", Config{}, "", "", nil},
		{"complete: no routes", with(func(c *Config) { c.Raft, c.ClusterSecret, c.Insecure = "10.0.0.1:7000", "", true }), "10.0.0.1:7000", "", nil},
		{"complete: routes that others join", with(func(c *Config) { c.Raft, c.Routes, c.Insecure = "10.0.0.1:7000", "10.0.0.1:6222", true }), "10.0.0.1:7000", "10.0.0.1:6222", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			if err := c.config.check(); err != nil {
				t.Fatal(err)
			}
			if c.config.Raft != c.raft || c.config.Routes != c.routes || !slices.Equal(c.config.JoinRoutes, c.join) {
				t.Errorf("Raft %q, Routes %q, JoinRoutes %q; want %q, %q, %q", c.config.Raft, c.config.Routes, c.config.JoinRoutes, c.raft, c.routes, c.join)
			}
			if want := map[string]string{"n1": "10.0.0.1:7000", "n2": "n2.example.com:7000", "n3": "[fd00::3]:7000"}; len(c.config.Peers) > 0 && !maps.Equal(c.config.Peers, want) {
				t.Errorf("Peers are %v; want %v", c.config.Peers, want)
			}
		})
	}
	if three["n1"] != "10.0.0.1" {
		t.Error("the caller's Peers were changed")
	}
}

// TestSecretFile covers valid and invalid contents of ClusterSecretFile.
func TestSecretFile(t *testing.T) {
	t.Parallel()
	near, far := Config{Raft: "127.0.0.1:7000", Routes: "127.0.0.1:6222"}, Config{Raft: "10.0.0.1:7000"}
	for _, c := range []struct {
		name, text string
		config     Config
		secrets    []string
		wrong      string // empty: none
	}{
		{"one", longSecret, far, []string{longSecret}, ""},
		{"two, as Windows writes them", longSecret + "\r\n\r\n  with blanks in it\r\n", far, []string{longSecret, "with blanks in it"}, ""},
		{"beside a comment", "# new since Monday\n" + longSecret, far, []string{longSecret}, ""},
		{"short, on the loopback interface", "8 bytes!\n", near, []string{"8 bytes!"}, ""},
		{"short", longSecret + "\n8 bytes!\n", far, nil, "secret 2 in .* is 8 bytes; use at least 16"},
		{"too short", "7 bytes", near, nil, "is 7 bytes; use at least 8"},
		{"none", "\n", far, nil, "contains 0 secrets; list 1 to 4"},
		{"another file", strings.Repeat(longSecret+"\n", 5), far, nil, "contains 5 secrets; list 1 to 4"},
	} {
		c.config.ClusterSecretFile = filepath.Join(t.TempDir(), "secrets")
		if err := os.WriteFile(c.config.ClusterSecretFile, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		err := c.config.check()
		if c.wrong != "" {
			if err == nil || !regexp.MustCompile("^.*ClusterSecretFile: .*"+c.wrong).MatchString(err.Error()) {
				t.Errorf("%s: %v; want %q", c.name, err, c.wrong)
			}
			continue
		}
		if secrets, again := c.config.secrets(); err != nil || again != nil || !slices.Equal(secrets, c.secrets) {
			t.Errorf("%s: %q, %v, %v; want %q", c.name, secrets, err, again, c.secrets)
		}
		c.config.ClusterSecret = longSecret
		if err := c.config.check(); err == nil || !strings.Contains(err.Error(), "are mutually exclusive") {
			t.Errorf("%s, combined with a secret: %v; want an error that they are mutually exclusive", c.name, err)
		}
	}
}
