# Settings of the node that watchcast.service runs. Each is a flag of "watchcast node". A line that
# begins with # has no effect; it shows the default, or the form of the value. After a change:
#
#     systemctl restart watchcast
#
# Secrets can stay out of this file, which every user can read: /etc/watchcast/environment, if it
# exists, has variables for the service, such as WATCHCAST_CLUSTER_SECRET=...


### Node

# Id of this node in its cluster, the same at every start (node-1).
#id: node-1

# Directory for the Raft log and snapshots (./watchcast-data).
data: /var/lib/watchcast

# Keep everything in memory.
#dev: false

# Also change a few keys every second.
#demo: false

# Address for HTTP: keys, status, health and metrics. off disables it; a port alone means 127.0.0.1
# (127.0.0.1:8080).
#http: 127.0.0.1:8080

# File with tokens for HTTP, one in each line. Requests need one of them, as a bearer token or a
# password, except /healthz and /readyz.
#http-token-file: FILE

# HTTP requests need a user of --nats-config, except /healthz and /readyz. Tokens and certificates
# are then not enough.
#http-users-only: false

# Certificate (PEM) for HTTP, which then uses TLS; needs --http-tls-key.
#http-tls-cert: FILE

# Private key of --http-tls-cert.
#http-tls-key: FILE

# File to which the node appends who has changed which key, a line of JSON for each. It can be
# renamed at any time, as logrotate does.
#write-log: FILE

# Other sites whose pages may read, watch and write keys over HTTP, such as https://app.example.com.
# A proxy before the node is such a site.
#http-origins: URL,...


### Broker

# Address for NATS clients; a port alone means 127.0.0.1 (127.0.0.1:4222).
#nats: 127.0.0.1:4222

# Users and certificates of the embedded broker: the sections authorization, tls and websocket of a
# nats-server configuration file. With users, clients need credentials. Users can also log in over
# HTTP. A changed file is used within a second. Use the same file on every node.
#nats-config: FILE

# Longest message that the embedded broker accepts. The longest value of a new cluster is 4 KiB
# shorter (1048576).
#max-payload: 1048576

# Largest number of NATS clients of the embedded broker; more are refused (65536, or fewer if the
# limit of open files requires it).
#max-clients: N


### NATS of your own

# Use an existing NATS cluster instead of the embedded broker. The URLs may have a user and
# password.
#nats-url: URL,...

# Credentials file for --nats-url, instead of user and password.
#nats-creds: FILE

# File with the seed of an NKey for --nats-url, instead of user and password.
#nats-nkey: FILE

# The same brokers, with the user and password of the connection that publishes events. Use a
# separate user for it: the user that answers requests should not be allowed to publish events.
#nats-publisher-url: URL,...

# Credentials file of the connection that publishes events.
#nats-publisher-creds: FILE

# File with the seed of the NKey of the connection that publishes events.
#nats-publisher-nkey: FILE

# Client certificate (PEM) for the brokers, if they require one.
#nats-tlscert: FILE

# Private key of --nats-tlscert.
#nats-tlskey: FILE

# CA of the brokers' certificates, if the system does not trust it.
#nats-tlsca: FILE


### Subjects

# Root of the event subjects (watch). Clusters that share brokers need different roots, both of
# events and of requests. Use the same on every node and for clients.
#watch-root: watch

# Root of the request subjects (kv).
#kv-root: kv


### Cluster

# The nodes that found the cluster, including this one, and their Raft addresses (port 7000 by
# default). With --cluster-secret that is all that a cluster needs.
#peers: ID=HOST:PORT,...

# Address for the Raft traffic of the other nodes (this node's address in --peers).
#raft: HOST:PORT

# Address at which the other nodes reach --raft, if it differs from that.
#raft-advertise: HOST:PORT

# Join a running cluster, if the data directory is empty: Raft address (port 7000 by default) or
# HTTP URL of one of its nodes. Needs --raft. With a URL, the node sends the first token of
# --http-token-file.
#join: HOST:PORT

# CA of the certificate at --join, if that is an https URL and the system does not trust the CA.
#join-ca: FILE

# Join as a permanent non-voter: the node has all data, but does not count for a majority.
#nonvoter: false

# Directory of this node made by watchcast certs. Raft, routes and HTTP then use TLS, and nodes need
# a certificate of the same CA.
#certs: DIR

# Certificate (PEM) of this node for the Raft traffic, which then uses TLS. Needs --raft-key and
# --raft-ca, on every node.
#raft-cert: FILE

# Private key of --raft-cert.
#raft-key: FILE

# CA of the certificates of all nodes. It must not be used for anything else.
#raft-ca: FILE

# Address for the brokers of the other nodes (port 6222 at the host of --raft, with --cluster-secret
# or --certs).
#routes: HOST:PORT

# Addresses of the other nodes' --routes (port 6222 at the hosts of --peers or --join, if --routes
# or --raft is not given).
#join-routes: HOST:PORT

# The same text on every node of a cluster. Only nodes that have it can take part. If other machines
# can reach Raft and routes, it also encrypts them, and needs 16 bytes or more. Set it in the
# environment rather than on the command line, which other users can see.
#cluster-secret: SECRET

# File with the secret, instead of --cluster-secret. It may have several, one a line, while a
# running cluster goes from one to another. Changes apply without a restart.
#cluster-secret-file: FILE

# Time without a leader before an election (250ms). Use more if the network or the machines have
# longer pauses.
#election-timeout: 250ms

# Allow clients without credentials and unencrypted Raft and routes at addresses that other machines
# can reach. See --nats-config and --http-token-file.
#insecure: false

# Quota for the store: keys and values, plus 200 bytes per key. Writes that would grow the store
# beyond it are rejected. Use the same on every node (about a quarter of the available memory).
#max-data-bytes: BYTES

# Size of the Raft log at which a snapshot replaces it; twice the size of the last snapshot if that
# is more. The default is lower with less than 512 MiB of memory (134217728).
#max-log-bytes: 134217728

# Largest backup that can be restored (8589934592).
#max-restore-bytes: 8589934592


### Backups

# Found a cluster that has the keys of a backup from the beginning. Other nodes join it. Without
# effect if the node is already in a cluster.
#from-backup: FILE

# Existing directory in which the node keeps backups. Nodes may share one, and then take turns.
#backup-dir: DIR

# Time between two backups; there is none while no key changes (1h).
#backup-every: 1h

# Number of backups to keep; the oldest are deleted (72).
#backup-keep: 72


### Watch

# Number of recent changes that the node keeps for watchers that are behind or resume (65536).
#ring-events: 65536

# Limit for these changes in bytes of keys and values. The default is lower with less than 512 MiB
# of memory (67108864).
#ring-bytes: 67108864

# Largest number of in-process watchers (1048576).
#max-watchers: 1048576

# Changes that are buffered for a slow in-process watcher, unless it sets its own number (4096).
#watch-buffer: 4096

# How often in-process watchers with the option WithProgress get a progress event (1s).
#progress-interval: 1s

# Add histograms of the delivery to in-process watchers to /metrics.
#detailed-metrics: false


### Log

# Lowest level to log on standard error: debug,info,warn,error (info).
#log-level: info
