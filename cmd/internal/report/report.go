// Package report contains what the commands with --report share: the flags, a running digest of
// keys, and the text of a failure that goes into a report. [nats.Reporter] writes the
// reports, and package rollout reads them.
package report

import (
	"fmt"
	"os"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// Options are the flags that make a command report. --report has no environment variable, because
// the commands that a consumer starts would inherit it.
type Options struct {
	Report     string `env:"-" placeholder:"PREFIX" help:"Report the result to a key under this prefix, for watchcast rollout."`
	ReportName string `name:"report-name" placeholder:"NAME" help:"Name in the report (default: the host name)."`

	ReadsPrevious bool `kong:"-"` // the command asks whether its previous process has failed

	id string
}

// Identify sets the name of the command, and what it acts on, such as its target or its program. If
// it is restarted with the same ones, in the same directory and with the same patterns, it replaces
// its own report.
func (o *Options) Identify(command string, what ...string) {
	dir, _ := os.Getwd() // without it, consumers are still counted one by one
	o.id = fmt.Sprintf("%q %q %q", command, dir, what)
}

// CheckReport validates the flags for a consumer of patterns.
func (o Options) CheckReport(patterns ...string) error {
	if o.Report == "" {
		return nil
	}
	if err := protocol.CheckReportPrefix(o.Report, patterns...); err != nil {
		return connect.UsageErrorf("--report: %w", err)
	}
	return nil
}

// StartReport returns a reporter that runs until the client is closed. Without --report it is nil,
// and does nothing.
func (o Options) StartReport(c *nats.Client, patterns ...string) (*nats.Reporter, error) {
	if o.Report == "" {
		return nil, nil
	}
	options := nats.ReportOptions{Prefix: o.Report, Name: o.ReportName, ID: o.id}
	if o.ReadsPrevious {
		nats.Internal(private.Key{}).ReadPrevious(&options)
	}
	return c.NewReporter(options, patterns...)
}

// RunningDigest follows the digest of a set of keys through their changes. The zero value has no
// keys.
type RunningDigest struct {
	checksums map[string]uint32
	sum       uint32
}

// Apply records a put, a deletion or an expiry.
func (d *RunningDigest) Apply(e *fanout.Event) {
	d.sum -= d.checksums[e.Key]
	if e.Op != fanout.Put {
		delete(d.checksums, e.Key)
		return
	}
	if d.checksums == nil {
		d.checksums = make(map[string]uint32)
	}
	checksum := protocol.WriteChecksum(e)
	d.checksums[e.Key] = checksum
	d.sum += checksum
}

// Has reports whether key exists.
func (d *RunningDigest) Has(key string) bool {
	_, ok := d.checksums[key]
	return ok
}

// String returns the digest as it appears in a report.
func (d *RunningDigest) String() string {
	return protocol.Digest{Keys: len(d.checksums), Sum: d.sum}.String()
}
