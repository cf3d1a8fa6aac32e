package server

import (
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

const watchcastText = `Runs a node of a Watchcast cluster.

Without flags: a single node, data in ./watchcast-data, NATS on 127.0.0.1:4222, HTTP on 127.0.0.1:8080.

    watchcast watch mykey           print each change of mykey
    watchcast put mykey hello       change it

To start a cluster, run this on each of three machines, with its own id. WATCHCAST_CLUSTER_SECRET must be the same random text of 16 bytes or more on all of them:

    watchcast node --id n1 --peers n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3

` + settingsText

const nodeText = `Runs a Watchcast node: a replicated key-value store whose every change is published on NATS.

Without flags: a single node, data in ./watchcast-data, NATS on 127.0.0.1:4222, HTTP on 127.0.0.1:8080.

    nats sub watch.mykey            print each change of mykey
    nats req kv.put.mykey hello     change it
    nats req kv.get.mykey ''        read it

    node health                     check whether the node on this machine is ready
    node demo                       change a few keys every second
    node members                    list the nodes of a cluster
        node add, promote, demote, remove, leave
                                        change the members of the cluster
    node transfer [ID]              hand leadership over
    node backup FILE                write the state of a running cluster to a file
    node restore FILE               replace the state of a running cluster with such a file

` + settingsText

// settingsText is the part of the help that both names of the command share.
const settingsText = `Every flag can also be set in the environment (--nats-url as WATCHCAST_NATS_URL), or by its name in the file of --config. The command line takes precedence over the environment, and that over the file. An empty variable counts as not set.

Exit codes: 0 stopped by a signal; 1 could not start or stop; 2 wrong flags; 3 stopped by itself, for example because its disk failed, or because another process has the same id. Standard error has the reason, and what to do.`

type flags struct {
	Config  kong.ConfigFlag  `placeholder:"FILE" help:"YAML file with flags."`
	Version kong.VersionFlag `env:"-" help:"Print the version."`
	Check   bool             `env:"-" help:"Report all errors in the flags, the environment and the file of --config, in the files that they name, and in the hosts of the node's own addresses. Start nothing."`

	ID        string `placeholder:"NAME" default:"node-1" group:"Node" help:"Id of this node in its cluster, the same at every start (${default})."`
	Data      string `placeholder:"DIR" group:"Node" help:"Directory for the Raft log and snapshots (./watchcast-data)."`
	Dev       bool   `group:"Node" help:"Keep everything in memory."`
	Demo      bool   `group:"Node" help:"Also change a few keys every second."`
	HTTP      string `name:"http" placeholder:"HOST:PORT" default:"127.0.0.1:8080" group:"Node" help:"Address for HTTP: keys, status, health and metrics. off disables it; a port alone means 127.0.0.1 (${default})."`
	HTTPToken string `name:"http-token-file" placeholder:"FILE" group:"Node" help:"File with tokens for HTTP, one in each line. Requests need one of them, as a bearer token or a password, except /healthz and /readyz."`
	HTTPUsers bool   `name:"http-users-only" group:"Node" help:"HTTP requests need a user of --nats-config, except /healthz and /readyz. Tokens and certificates are then not enough."`
	HTTPCert  string `name:"http-tls-cert" placeholder:"FILE" group:"Node" help:"Certificate (PEM) for HTTP, which then uses TLS; needs --http-tls-key."`
	HTTPKey   string `name:"http-tls-key" placeholder:"FILE" group:"Node" help:"Private key of --http-tls-cert."`

	WriteLog string `placeholder:"FILE" group:"Node" help:"File to which the node appends who has changed which key, a line of JSON for each. It can be renamed at any time, as logrotate does."`

	HTTPOrigins []string `name:"http-origins" placeholder:"URL,..." group:"Node" help:"Other sites whose pages may read, watch and write keys over HTTP, such as https://app.example.com. A proxy before the node is such a site."`

	NATS       string `name:"nats" placeholder:"HOST:PORT" group:"Broker" help:"Address for NATS clients; a port alone means 127.0.0.1 (127.0.0.1:4222)."`
	NATSConfig string `name:"nats-config" placeholder:"FILE" group:"Broker" help:"Users and certificates of the embedded broker: the sections authorization, tls and websocket of a nats-server configuration file. With users, clients need credentials. Users can also log in over HTTP. A changed file is used within a second. Use the same file on every node."`
	MaxPayload int    `placeholder:"BYTES" default:"1048576" group:"Broker" help:"Longest message that the embedded broker accepts. The longest value of a new cluster is 4 KiB shorter (${default})."`
	MaxClients int    `placeholder:"N" group:"Broker" help:"Largest number of NATS clients of the embedded broker; more are refused (65536, or fewer if the limit of open files requires it)."`

	NATSURL            string `name:"nats-url" placeholder:"URL,..." group:"NATS of your own" help:"Use an existing NATS cluster instead of the embedded broker. The URLs may have a user and password."`
	NATSCreds          string `name:"nats-creds" placeholder:"FILE" group:"NATS of your own" help:"Credentials file for --nats-url, instead of user and password."`
	NATSNKey           string `name:"nats-nkey" placeholder:"FILE" group:"NATS of your own" help:"File with the seed of an NKey for --nats-url, instead of user and password."`
	NATSPublisherURL   string `name:"nats-publisher-url" placeholder:"URL,..." group:"NATS of your own" help:"The same brokers, with the user and password of the connection that publishes events. Use a separate user for it: the user that answers requests should not be allowed to publish events."`
	NATSPublisherCreds string `name:"nats-publisher-creds" placeholder:"FILE" group:"NATS of your own" help:"Credentials file of the connection that publishes events."`
	NATSPublisherNKey  string `name:"nats-publisher-nkey" placeholder:"FILE" group:"NATS of your own" help:"File with the seed of the NKey of the connection that publishes events."`
	NATSTLSCert        string `name:"nats-tlscert" placeholder:"FILE" group:"NATS of your own" help:"Client certificate (PEM) for the brokers, if they require one."`
	NATSTLSKey         string `name:"nats-tlskey" placeholder:"FILE" group:"NATS of your own" help:"Private key of --nats-tlscert."`
	NATSTLSCA          string `name:"nats-tlsca" placeholder:"FILE" group:"NATS of your own" help:"CA of the brokers' certificates, if the system does not trust it."`

	WatchRoot string `placeholder:"SUBJECT" default:"watch" group:"Subjects" help:"Root of the event subjects (${default}). Clusters that share brokers need different roots, both of events and of requests. Use the same on every node and for clients."`
	KVRoot    string `name:"kv-root" placeholder:"SUBJECT" default:"kv" group:"Subjects" help:"Root of the request subjects (${default})."`

	Peers           peers         `placeholder:"ID=HOST:PORT,..." group:"Cluster" help:"The nodes that found the cluster, including this one, and their Raft addresses (port 7000 by default). With --cluster-secret that is all that a cluster needs."`
	Raft            string        `placeholder:"HOST:PORT" group:"Cluster" help:"Address for the Raft traffic of the other nodes (this node's address in --peers)."`
	RaftAdvertise   string        `placeholder:"HOST:PORT" group:"Cluster" help:"Address at which the other nodes reach --raft, if it differs from that."`
	Join            string        `placeholder:"HOST:PORT" group:"Cluster" help:"Join a running cluster, if the data directory is empty: Raft address (port 7000 by default) or HTTP URL of one of its nodes. Needs --raft. With a URL, the node sends the first token of --http-token-file."`
	JoinCA          string        `name:"join-ca" placeholder:"FILE" group:"Cluster" help:"CA of the certificate at --join, if that is an https URL and the system does not trust the CA."`
	Nonvoter        bool          `group:"Cluster" help:"Join as a permanent non-voter: the node has all data, but does not count for a majority."`
	Certs           string        `placeholder:"DIR" group:"Cluster" help:"Directory of this node made by watchcast certs. Raft, routes and HTTP then use TLS, and nodes need a certificate of the same CA."`
	RaftCert        string        `placeholder:"FILE" group:"Cluster" help:"Certificate (PEM) of this node for the Raft traffic, which then uses TLS. Needs --raft-key and --raft-ca, on every node."`
	RaftKey         string        `placeholder:"FILE" group:"Cluster" help:"Private key of --raft-cert."`
	RaftCA          string        `name:"raft-ca" placeholder:"FILE" group:"Cluster" help:"CA of the certificates of all nodes. It must not be used for anything else."`
	Routes          string        `placeholder:"HOST:PORT" group:"Cluster" help:"Address for the brokers of the other nodes (port 6222 at the host of --raft, with --cluster-secret or --certs)."`
	JoinRoutes      []string      `placeholder:"HOST:PORT" group:"Cluster" help:"Addresses of the other nodes' --routes (port 6222 at the hosts of --peers or --join, if --routes or --raft is not given)."`
	ClusterSecret   string        `placeholder:"SECRET" group:"Cluster" help:"The same text on every node of a cluster. Only nodes that have it can take part. If other machines can reach Raft and routes, it also encrypts them, and needs 16 bytes or more. Set it in the environment rather than on the command line, which other users can see."`
	SecretFile      string        `name:"cluster-secret-file" placeholder:"FILE" group:"Cluster" help:"File with the secret, instead of --cluster-secret. It may have several, one a line, while a running cluster goes from one to another. Changes apply without a restart."`
	ElectionTimeout time.Duration `placeholder:"TIME" default:"250ms" group:"Cluster" help:"Time without a leader before an election (${default}). Use more if the network or the machines have longer pauses."`
	Insecure        bool          `group:"Cluster" help:"Allow clients without credentials and unencrypted Raft and routes at addresses that other machines can reach. See --nats-config and --http-token-file."`

	MaxDataBytes    int64 `placeholder:"BYTES" group:"Cluster" help:"Quota for the store: keys and values, plus 200 bytes per key. Writes that would grow the store beyond it are rejected. Use the same on every node (about a quarter of the available memory)."`
	MaxLogBytes     int64 `placeholder:"BYTES" group:"Cluster" help:"Size of the Raft log at which a snapshot replaces it; twice the size of the last snapshot if that is more. The default is lower with less than 512 MiB of memory (134217728)."`
	MaxRestoreBytes int64 `placeholder:"BYTES" default:"8589934592" group:"Cluster" help:"Largest backup that can be restored (${default})."`

	FromBackup  string        `placeholder:"FILE" group:"Backups" help:"Found a cluster that has the keys of a backup from the beginning. Other nodes join it. Without effect if the node is already in a cluster."`
	BackupDir   string        `placeholder:"DIR" group:"Backups" help:"Existing directory in which the node keeps backups. Nodes may share one, and then take turns."`
	BackupEvery time.Duration `placeholder:"TIME" default:"1h" group:"Backups" help:"Time between two backups; there is none while no key changes (${default})."`
	BackupKeep  int           `placeholder:"N" default:"72" group:"Backups" help:"Number of backups to keep; the oldest are deleted (${default})."`

	RingEvents       int           `placeholder:"N" default:"65536" group:"Watch" help:"Number of recent changes that the node keeps for watchers that are behind or resume (${default})."`
	RingBytes        int64         `placeholder:"BYTES" group:"Watch" help:"Limit for these changes in bytes of keys and values. The default is lower with less than 512 MiB of memory (67108864)."`
	MaxWatchers      int           `placeholder:"N" default:"1048576" group:"Watch" help:"Largest number of in-process watchers (${default})."`
	WatchBuffer      int           `placeholder:"N" default:"4096" group:"Watch" help:"Changes that are buffered for a slow in-process watcher, unless it sets its own number (${default})."`
	ProgressInterval time.Duration `placeholder:"TIME" default:"1s" group:"Watch" help:"How often in-process watchers with the option WithProgress get a progress event (${default})."`
	DetailedMetrics  bool          `group:"Watch" help:"Add histograms of the delivery to in-process watchers to /metrics."`

	LogLevel logLevel `enum:"debug,info,warn,error" default:"info" placeholder:"LEVEL" help:"Lowest level to log on standard error: ${enum} (${default})."`

	misspelt []cli.Misspelt // environment variables
}

// otherVariables are variables of other commands that look like misspelt ones of the node.
var otherVariables = []string{"HTTP_CA", "HTTP_USER", "HTTP_PASSWORD"}

// AfterApply looks for misspelt variables. kong calls it after parsing.
func (f *flags) AfterApply(app *kong.Kong) error {
	f.misspelt = cli.MisspeltIn(cli.Environment, app.Model, cli.Closest, otherVariables...)
	return nil
}

// Validate refuses flags that do not fit together. kong calls it after parsing.
func (f *flags) Validate() error {
	if _, encrypted := httpAddress(f.HTTP); encrypted && f.HTTPCert == "" && f.Certs == "" {
		return fmt.Errorf("--http is %s, and there is no certificate; give --certs, or --http-tls-cert and --http-tls-key", f.HTTP)
	}
	return nil
}

// warn logs misspelt environment variables.
func (f *flags) warn(log *slog.Logger) {
	for _, m := range f.misspelt {
		log.Warn("no flag has this environment variable", "variable", m.Variable, "meant", m.Meant)
	}
}

// parseNode parses the settings of a node. Its results are those of [cli.Parse].
func parseNode(name, text string, args []string, stdout, stderr io.Writer) (f *flags, code int, done bool) {
	f = &flags{}
	_, code, done = cli.Parse(f, name, text, args, stdout, stderr, nodeOptions(loadConfig)...)
	return f, code, done
}

func nodeOptions(load kong.ConfigurationLoader) []kong.Option {
	return []kong.Option{kong.Configuration(load), kong.Vars{"version": "watchcast " + Version()}}
}

func (f *flags) config(log *slog.Logger) node.Config {
	http, _ := httpAddress(f.HTTP)
	return node.Config{
		ID:              f.ID,
		DataDir:         f.Data,
		InMemory:        f.Dev,
		NATS:            withHost(f.NATS),
		NATSConfig:      f.NATSConfig,
		NATSURL:         f.NATSURL,
		NATSLogin:       node.NATSLogin{Creds: f.NATSCreds, NKey: f.NATSNKey},
		NATSTLS:         node.NATSTLS{Cert: f.NATSTLSCert, Key: f.NATSTLSKey, CA: f.NATSTLSCA},
		Routes:          f.Routes,
		JoinRoutes:      strings.Fields(strings.Join(f.JoinRoutes, " ")), // without blanks around commas
		ClusterSecret:   f.ClusterSecret,
		ElectionTimeout: f.ElectionTimeout,
		MaxPayload:      f.MaxPayload,
		MaxClients:      f.MaxClients,
		Raft:            f.Raft,
		Certs:           f.Certs,
		RaftTLS:         node.RaftTLS{Cert: f.RaftCert, Key: f.RaftKey, CA: f.RaftCA},
		Peers:           f.Peers,
		RaftAdvertise:   f.RaftAdvertise,
		Join:            f.Join,
		JoinCA:          f.JoinCA,
		Nonvoter:        f.Nonvoter,
		HTTP:            http,
		HTTPTLS:         node.HTTPTLS{Cert: f.HTTPCert, Key: f.HTTPKey},
		HTTPTokenFile:   f.HTTPToken,
		HTTPUsersOnly:   f.HTTPUsers,
		HTTPOrigins:     f.HTTPOrigins,
		WriteLog:        f.WriteLog,
		Insecure:        f.Insecure,
		Subjects:        nats.Subjects{Watch: f.WatchRoot, KV: f.KVRoot},
		Ring:            fanout.RingOptions{Slots: f.RingEvents, MaxBytes: f.RingBytes},
		Watchers:        fanout.RegistryOptions{MaxWatchers: f.MaxWatchers, Buffer: f.WatchBuffer},

		ClusterSecretFile:  f.SecretFile,
		NATSPublisherURL:   f.NATSPublisherURL,
		NATSPublisherLogin: node.NATSLogin{Creds: f.NATSPublisherCreds, NKey: f.NATSPublisherNKey},

		ProgressInterval: f.ProgressInterval,
		MaxDataBytes:     f.MaxDataBytes,
		MaxLogBytes:      f.MaxLogBytes,
		MaxRestoreBytes:  f.MaxRestoreBytes,
		DetailedMetrics:  f.DetailedMetrics,
		FromBackup:       f.FromBackup,
		BackupDir:        f.BackupDir,
		BackupEvery:      f.BackupEvery,
		BackupKeep:       f.BackupKeep,

		Logger:  log,
		Version: Version(),
	}
}

// logLevel is a level in lower case. Other programs write it in capitals.
type logLevel string

// Decode reads a value of the flag. kong calls it.
func (l *logLevel) Decode(ctx *kong.DecodeContext) error {
	value, err := ctx.Scan.PopValue("LEVEL")
	*l = logLevel(strings.ToLower(value.String()))
	return err
}

func (f *flags) level() slog.Level {
	var l slog.Level
	if err := l.UnmarshalText([]byte(f.LogLevel)); err != nil {
		return slog.LevelInfo // the parser accepts only valid levels
	}
	return l
}

// Version returns the version of the module that the go command recorded, or 0.0.0.
func Version() string {
	if info, ok := debug.ReadBuildInfo(); ok && strings.HasPrefix(info.Main.Version, "v") {
		return info.Main.Version[1:]
	}
	return "0.0.0"
}
