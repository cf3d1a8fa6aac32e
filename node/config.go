package node

import (
	"cmp"
	"crypto/tls"
	"io"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/broker"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/inside"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Defaults of [Config].
const (
	DefaultID      = "node-1"
	DefaultDataDir = "watchcast-data"
	DefaultNATS    = "127.0.0.1:4222"
	DefaultHTTP    = "127.0.0.1:8080"

	DefaultElectionTimeout = 250 * time.Millisecond
	DefaultMaxLogBytes     = 128 << 20
	DefaultBackupEvery     = time.Hour
	DefaultBackupKeep      = 72

	// Off disables a listener, as the value of its address.
	Off = "off"
)

// Config is the configuration of a node. The zero value is a single node with its data in
// ./watchcast-data, NATS on 127.0.0.1:4222 and HTTP on 127.0.0.1:8080.
//
// Addresses are host:port. With port 0 the system chooses a free port, which [Node.NATSURL] and
// [Node.HTTPURL] return. Addresses outside the loopback interface must be protected, or Insecure must
// be set. NATS needs NATSConfig with users, HTTP needs HTTPTokenFile, and Raft and Routes need
// ClusterSecret or certificates.
//
// A cluster needs, on each node, its own ID, and the same Peers and ClusterSecret.
type Config struct {
	// ID is the id of the node in its cluster, and must be the same at every start. It has letters,
	// digits, dashes and underscores. Default "node-1".
	ID string
	// DataDir is the directory for the Raft log, snapshots and records. Start creates it. Only one
	// process can use it at a time. Default "watchcast-data".
	DataDir string
	// InMemory keeps all data in memory. It excludes DataDir.
	InMemory bool

	// NATS is the address on which the embedded broker listens for clients. Default "127.0.0.1:4222".
	NATS string
	// NATSURL is the URL of an existing broker, or several URLs of a cluster of brokers separated
	// by commas. The node uses these instead of an embedded broker. The URLs may have credentials.
	// NATSURL excludes NATS, NATSConfig, Routes and JoinRoutes.
	//
	// The node makes two connections: one publishes events, the other answers requests. Use a
	// separate user for each. A request names the subject of its reply, so the user that answers
	// requests should not be allowed to publish events.
	NATSURL string
	// NATSLogin has the credentials for NATSURL, if the URL has none.
	NATSLogin NATSLogin
	// NATSPublisherURL and NATSPublisherLogin are the same for the connection that publishes
	// events. Default: both connections are of the same user, and the node logs a warning.
	NATSPublisherURL   string
	NATSPublisherLogin NATSLogin
	// NATSTLS has the files for TLS to the brokers of NATSURL. Default: if a broker uses TLS, its
	// certificate must be from a CA that the system trusts.
	NATSTLS NATSTLS
	// NATSConfig is a nats-server configuration file with users and certificates for the embedded
	// broker. It may have only authorization, tls, websocket, and tls within cluster; any other
	// setting is refused. With users, clients need credentials. Whatever the file permits, no user
	// may publish events or receive requests. The node uses a changed authorization, and changed
	// files named in tls, within a second, and logs what needs a restart. If the new file cannot be
	// used, the users stay as they were. The file should be the same on every node. Default: clients
	// need no credentials.
	NATSConfig string
	// Routes is the address on which the embedded broker listens for the brokers of the other
	// nodes. The default is port 6222 at the host of Raft if Raft comes from Peers, or if there is
	// a ClusterSecret or Certs. Otherwise the broker has no routes. Then, in a cluster, only the
	// NATS clients of the leader's broker receive changes and can write, and the node logs a
	// warning.
	Routes string
	// JoinRoutes are the Routes addresses of other nodes. The default is port 6222 at the hosts in
	// Peers and Join if Raft or Routes is not set, and otherwise none.
	JoinRoutes []string
	// ClusterSecret is a text of 8 bytes or more, the same on every node of a cluster and known to
	// nobody else. Routes requires it. The brokers use it as the password for routes, and a node
	// with a different one cannot join. If Raft or Routes is not on the loopback interface, the
	// secret also encrypts the traffic between the nodes, and must have 16 bytes or more.
	// Certificates replace this encryption, and Insecure disables it.
	ClusterSecret string
	// ClusterSecretFile is a file with 1 to 4 secrets in place of ClusterSecret, one in each line; a line that
	// begins with # is a comment. The
	// node accepts nodes that have any of them. It reads the file for each connection, so the secret
	// of a running cluster can be changed: add the new one on every node, then remove the old one.
	// With Certs, the node accepts nodes with a certificate or a secret, and the file may be empty.
	ClusterSecretFile string
	// MaxPayload is the longest message that the embedded broker accepts, from 64 KiB to 64 MiB.
	// The longest value in a new cluster is 4 KiB shorter than that. With NATSURL, it is 4 KiB
	// shorter than MaxPayload or the limit of the existing broker, whichever is less. Default 1
	// MiB.
	MaxPayload int
	// MaxClients is the largest number of NATS clients that the embedded broker accepts. The
	// default is 65,536, or fewer if the limit of open files requires it: about five eighths of
	// that limit; see [ErrOpenFiles]. Set a lower number if the process runs several nodes or has
	// many other files open.
	MaxClients int

	// Raft is the address on which the node listens for the other nodes. The default is its address
	// in Peers. A single node needs none.
	Raft string
	// RaftTLS has your own certificates to encrypt the Raft traffic. Either all nodes or none must
	// have it. Default: see ClusterSecret.
	RaftTLS RaftTLS
	// Certs is the directory that the command watchcast certs has made for this node. Raft, Routes
	// and HTTP use its certificate, unless RaftTLS, NATSConfig or HTTPTLS has another one. At Raft
	// and Routes only nodes with a certificate of the same CA can take part, and those with a secret
	// of ClusterSecretFile. HTTP clients with such
	// a certificate need no token. If HTTP is not on the loopback interface, all other clients need
	// one. Default: see ClusterSecret.
	Certs string
	// Peers has the Raft addresses of the nodes that found the cluster, by id, including this one.
	// It must be the same on every node. The port may be omitted if it is 7000. To found the
	// cluster, all of them must run at the same time once. Later a node uses Peers only to find
	// members whose address has changed. Default: this node alone.
	Peers map[string]string
	// RaftAdvertise is the address at which the other nodes reach this one, if it differs from
	// Raft. That is so in a container, or if Raft has no host. Default: the node's address in
	// Peers, otherwise Raft.
	RaftAdvertise string

	// Join is the Raft address of any node of a running cluster (the port may be omitted if it is
	// 7000), or its HTTP URL. If the data directory is empty, this node joins that cluster; see
	// [Start]. Join requires Raft, and excludes Peers. Default: none.
	Join string
	// JoinCA is a file with the CA of the certificate at Join, if that is an https URL. Default:
	// the CAs that the system trusts.
	JoinCA string
	// Nonvoter makes a node that joins a permanent non-voter. It has all data, but does not count
	// for a majority. Default: the node becomes a voter when it has caught up.
	Nonvoter bool

	// ElectionTimeout is how long a node waits without hearing from the leader before it stands for
	// election, from 50 ms to 1 minute. A leader that cannot reach a majority steps down after four
	// fifths of it. Use a longer time if the network or the machines have pauses. It should be the
	// same on every node. Default 250 ms.
	ElectionTimeout time.Duration

	// HTTP is the address for keys, status, health and metrics over HTTP, or [Off]. Default
	// "127.0.0.1:8080".
	HTTP string
	// HTTPTLS has the certificate for HTTP. Default: HTTP is not encrypted.
	HTTPTLS HTTPTLS
	// HTTPTokenFile is a file with 1 to 16 tokens, one in each line, of 16 bytes or more. HTTP
	// requests then need one of them, as a bearer token or as a password, except for /healthz and
	// /readyz. The file is reloaded while the node runs. When the node joins a cluster through an
	// HTTP URL, it sends the first token. Default: HTTP needs no token.
	HTTPTokenFile string
	// HTTPUsersOnly requires a user of NATSConfig for HTTP, except for /healthz and /readyz. Tokens and
	// certificates are then not enough. Default: a request that names a user has the rights of that user,
	// and others need a token or a certificate as HTTPTokenFile and Certs describe.
	HTTPUsersOnly bool

	// WriteLog is a file to which the node appends who has changed which key, a line of JSON for each. It can be
	// renamed while the node runs, which then begins a new one. Over HTTP a line has the user and the client's
	// address, at the node that was asked. Over NATS it has the subject of the answer, at the leader: a broker
	// does not tell a node whose request it is. Writes of this process and expiries are not in it. Default: none.
	WriteLog string

	// HTTPOrigins are the origins of other sites whose pages may read, watch and write keys over HTTP,
	// such as "https://app.example.com". A proxy before the node is such a site. Default: only the page
	// of the node itself.
	HTTPOrigins []string

	// Insecure permits addresses outside the loopback interface although clients need no
	// credentials there. It also disables the encryption between nodes by ClusterSecret.
	Insecure bool

	// Subjects has the roots of the NATS subjects. Default "watch" and "kv".
	Subjects nats.Subjects
	// Ring has the size of the ring between writes and their readers. Default 65,536 events and 64
	// MiB, or an eighth of the available memory if that is less; see MaxDataBytes.
	Ring fanout.RingOptions
	// Watchers has the limits for in-process watchers. Default 1,048,576 watchers with a buffer of
	// 4,096 events each. The node sets Snapshot itself.
	Watchers fanout.RegistryOptions

	// ProgressInterval is how often in-process watchers with [fanout.WithProgress] receive a
	// progress event, 1 ms or more. Default 1 s.
	ProgressInterval time.Duration
	// DetailedMetrics adds histograms of the delivery to in-process watchers. They cost the
	// dispatcher some hundred nanoseconds for each read of the ring. Default: off.
	DetailedMetrics bool

	// MaxDataBytes is the quota for the store: its keys and values, plus 200 bytes per key. As the
	// leader, the node rejects a write that would grow the store beyond it with [ErrQuotaExceeded].
	// Other writes, reads and watches continue, and existing data always loads. It should be the same
	// on every node. The default is about a quarter of the available memory, or an eighth with InMemory:
	// the lowest of Go's memory limit, the cgroup's limit and the physical memory, less the ring. Set
	// it if the node shares that memory with much else.
	MaxDataBytes int64
	// MaxLogBytes is how much Raft log may follow the newest snapshot before the node takes another
	// one, in bytes. Each log entry counts with its content and 256 bytes more. If twice the size
	// of the newest snapshot is more, that counts instead. The limit bounds the time of a start
	// after a crash, and the size of the log on disk. On disk there is more than the limit: the
	// node also keeps half of MaxLogBytes or 128 entries from before the snapshot, and all entries
	// that arrive while the next snapshot is written. 1 MiB or more. Default 128 MiB, or a quarter
	// of the available memory if that is less.
	MaxLogBytes int64
	// MaxRestoreBytes is the largest backup that [Node.Restore] accepts. That much space is needed
	// in DataDir, or in memory. Default 8 GiB.
	MaxRestoreBytes int64

	// FromBackup is a backup whose keys a new cluster has from the beginning. This node founds the cluster
	// alone, and the others join it. If the node is already in a cluster, the field has no effect, so it may
	// stay. Default: a new cluster has no keys.
	FromBackup string

	// BackupDir is a directory in which the node keeps backups. It must exist, so that nothing is
	// written below a mount that is missing. Several nodes of a cluster may share it; then they take
	// turns. If there is no room, or the disk fails, the node goes on without backups; see
	// [Status]. Default: no backups.
	BackupDir string
	// BackupEvery is the time between two backups, 1 s or more. There is none while no key changes.
	// Default 1 h.
	BackupEvery time.Duration
	// BackupKeep is the number of backups to keep of this cluster; the oldest are deleted. Files with
	// other names, and backups of other clusters, are left alone. Default 72.
	BackupKeep int

	// Logger receives the log of the node. Default: no log.
	Logger *slog.Logger
	// Version is a semantic version that the NATS service and HTTP report. Default "0.0.0".
	Version string

	tuning    inside.Tuning
	shares    fileShares     // how the open files are shared out
	joinRaft  bool           // Join was a Raft address, and is now the URL of that
	clients   *broker.Config // content of NATSConfig; nil: none
	raftTLS   *transport.TLS // set by [Node.secure]
	routesTLS *tls.Config
	sharedTLS *transport.TLS // of Certs or the cluster secrets; nil: not used

	peerSecrets *transport.Secrets // set by [Node.secure] if Raft has no TLS
}

// defaults sets the fields that are empty to their defaults.
func (c *Config) defaults() {
	def := func(field *string, value string) {
		if *field == "" {
			*field = value
		}
	}
	def(&c.ID, DefaultID)
	def(&c.HTTP, DefaultHTTP)
	def(&c.Version, "0.0.0")
	if !c.InMemory {
		def(&c.DataDir, DefaultDataDir)
	}
	if c.NATSURL == "" {
		def(&c.NATS, DefaultNATS)
	}
	if c.MaxPayload == 0 {
		c.MaxPayload = 1 << 20
	}
	if c.tuning.Tick == 0 {
		c.tuning.Tick = tickPeriod
	}
	if c.tuning.StartupReport == 0 {
		c.tuning.StartupReport = startupReport
	}
	if c.tuning.RecordPatience == 0 {
		c.tuning.RecordPatience = recordPatience
	}
	if c.tuning.ClosePatience == 0 {
		c.tuning.ClosePatience = closePatience
	}
	if c.tuning.ReplacePeriod == 0 {
		c.tuning.ReplacePeriod = consensus.ReplacePeriod
	}
	if c.tuning.ChangeTimeout == 0 {
		c.tuning.ChangeTimeout = membership.ChangeTimeout
	}
	if c.ElectionTimeout == 0 {
		c.ElectionTimeout = DefaultElectionTimeout
	}
	c.memoryDefaults(availableMemory())
	if c.MaxRestoreBytes == 0 {
		c.MaxRestoreBytes = 8 << 30
	}
	if c.BackupEvery == 0 {
		c.BackupEvery = DefaultBackupEvery
	}
	if c.BackupKeep == 0 {
		c.BackupKeep = DefaultBackupKeep
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	}
	c.clusterDefaults()
}

// listenTime returns how long a founder listens for another cluster with the same subjects before it
// founds its own. The founders of that cluster may all have left it and lost their data, so that only
// its brokers know of it. So a node that is its only founder listens, too. The brokers usually connect
// within a second, and the leader sends a beacon every second. If they connect later, the node listens
// longer.
func (c *Config) listenTime() time.Duration {
	if c.Routes == "" && c.NATSURL == "" {
		return 0 // no other node uses this broker
	}
	return cmp.Or(c.tuning.Listen, protocol.BeaconPeriod*5/2)
}
