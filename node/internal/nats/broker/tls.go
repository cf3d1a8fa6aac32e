package broker

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/listen"
)

// The tls blocks of a config file, by their path in it.
const (
	clientsBlock   = "tls"
	websocketBlock = "websocket.tls"
	routesBlock    = "cluster.tls"
)

// tlsBlock is a tls block with the content that its files had when it was parsed.
type tlsBlock struct {
	config *tls.Config
	paths  map[string]string // by setting: cert_file and ca_file
	texts  map[string][]byte // likewise
}

var _ reload.Certified = (*tlsBlock)(nil)

// Leaf returns the first certificate, for logging.
func (b *tlsBlock) Leaf() *x509.Certificate {
	if len(b.config.Certificates) == 0 {
		return nil
	}
	return b.config.Certificates[0].Leaf
}

// readTLSBlocks returns the blocks that a file contains. It reads their files again, because the
// pools in the options do not reveal when a CA expires.
func readTLSBlocks(o *server.Options, settings map[string]any) map[string]*tlsBlock {
	blocks := make(map[string]*tlsBlock)
	add := func(name string, config *tls.Config, parents ...any) {
		if config == nil {
			return
		}
		b := &tlsBlock{config: config.Clone(), paths: make(map[string]string), texts: make(map[string][]byte)}
		blocks[name] = b
		for _, parent := range parents {
			for _, block := range lookup(parent, "tls") {
				for _, setting := range []string{"cert_file", "ca_file"} {
					for _, path := range lookup(block, setting) {
						b.paths[setting], _ = path.(string)
						b.texts[setting], _ = textfile.Certificates(b.paths[setting]) // nats-server has just read it
					}
				}
			}
		}
	}
	add(clientsBlock, o.TLSConfig, settings)
	add(websocketBlock, o.Websocket.TLSConfig, lookup(settings, "websocket")...)
	add(routesBlock, o.Cluster.TLSConfig, lookup(settings, "cluster")...)
	return blocks
}

// follow returns the latest valid version of a block. It must be called before the server starts.
func (c *Config) follow(block, what string, log *slog.Logger) *reload.Value[*tlsBlock] {
	c.reloaded[block] = reload.New(what, c.blocks[block], func() (*tlsBlock, error) {
		now, err := ReadConfig(c.file, c.subjects)
		if err != nil {
			return nil, err
		}
		if now.blocks[block] == nil {
			return nil, fmt.Errorf("%s no longer has a %s section", c.file, block)
		}
		for _, pair := range now.blocks[block].config.Certificates { // keep the previous certificate if clients would reject the new one
			if err := textfile.CheckDates(pair); err != nil {
				return nil, fmt.Errorf("%s: %w", c.file, err)
			}
		}
		return now.blocks[block], nil
	}, log)
	return c.reloaded[block]
}

// reloadClientTLS makes the listener for NATS clients reload its certificates and CAs.
func (c *Config) reloadClientTLS(log *slog.Logger) {
	listener := natsOptions(c).TLSConfig
	if listener == nil {
		return
	}
	files := c.follow(clientsBlock, "NATS TLS files", log)
	listener.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello == nil { // currentTLS
			return files.Get().config, nil
		}
		listen.YieldBeforeHandshake()
		latest := files.Get().config.Clone()
		latest.VerifyConnection = listener.VerifyConnection // nats-server sets it for ocsp_peer
		// Small first records help a browser render early. For a list of keys, they only multiply
		// the system calls.
		latest.DynamicRecordSizingDisabled = true
		return latest, nil
	}
}

// currentTLS returns the latest version of config, which may be nil.
func currentTLS(config *tls.Config) *tls.Config {
	if config != nil && config.GetConfigForClient != nil {
		if latest, err := config.GetConfigForClient(nil); err == nil && latest != nil {
			return latest
		}
	}
	return config
}

// reloadWebsocketTLS makes the WebSocket listener reload its certificates. Its CAs cannot change,
// because nats-server uses GetConfigForClient itself there. It must be called between
// [server.NewServer] and the server's start, since nats-server takes over a certificate that
// requires OCSP stapling.
func reloadWebsocketTLS(o *server.Options, c *Config, log *slog.Logger) {
	if o.Websocket.TLSConfig == nil || len(o.Websocket.TLSConfig.Certificates) == 0 {
		return
	}
	files := c.follow(websocketBlock, "WebSocket TLS files", log)
	listener := o.Websocket.TLSConfig.Clone()
	listener.Certificates = nil // they would take precedence for clients that send no host name
	listener.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		pairs := files.Get().config.Certificates
		if len(pairs) == 0 {
			return nil, fmt.Errorf("%s has no certificate under %s", c.file, websocketBlock)
		}
		for i := range pairs {
			if hello.SupportsCertificate(&pairs[i]) == nil {
				return &pairs[i], nil
			}
		}
		return &pairs[0], nil
	}
	o.Websocket.TLSConfig = listener
}

// replacedFiles returns the settings whose files have changed since c was parsed, and are read only
// at startup.
func (c *Config) replacedFiles() (names []string) {
	for _, name := range []string{routesBlock, websocketBlock} {
		b := c.blocks[name]
		for _, setting := range []string{"ca_file", "cert_file"} {
			if b == nil || setting == "cert_file" && c.reloaded[name] != nil {
				continue
			}
			if text, err := textfile.Certificates(b.paths[setting]); err == nil && !bytes.Equal(text, b.texts[setting]) {
				names = append(names, name+"."+setting)
			}
		}
	}
	return names
}

// Certificates returns the certificates that the files held when c was parsed.
func (c *Config) Certificates() (all []tls.Certificate) {
	if c == nil {
		return nil
	}
	for _, name := range []string{clientsBlock, websocketBlock, routesBlock} {
		if b := c.blocks[name]; b != nil {
			all = append(all, b.config.Certificates...)
		}
	}
	return all
}

// SecuresClients reports whether the file configures TLS for NATS clients.
func (c *Config) SecuresClients() bool { return c != nil && c.blocks[clientsBlock] != nil }

// CertificateExpiry returns the earliest expiry of the certificates and CAs that NATS connections
// use, or zero if there are none from files.
func (b *Broker) CertificateExpiry() (first time.Time) {
	if b.externalTLS != nil {
		files := b.externalTLS.Read()
		return files.cas.Expiry(files.pairs...)
	}
	c := b.options.Embedded.File
	if c == nil {
		return first
	}
	for name, started := range c.blocks {
		pairs, cas := started, started
		if files := c.reloaded[name]; files != nil {
			if pairs = files.Get(); name == clientsBlock {
				cas = pairs
			}
		}
		first = certs.Earliest(first, certs.ParseCAs(cas.texts["ca_file"]).Expiry(pairs.config.Certificates...))
	}
	return first
}

// RejectsCertificate reports whether the TLS files for NATS have changed, and cannot be used. It
// may read them.
func (b *Broker) RejectsCertificate() bool {
	if c := b.options.Embedded.File; c != nil {
		// Reading a block parses every user, so that is left to handshakes, scrapes and pollCAs.
		return c.reloaded[clientsBlock].StillRejected() || c.reloaded[websocketBlock].StillRejected()
	}
	return b.externalTLS.Rejected()
}
