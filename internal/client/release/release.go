// Package release identifies this release, for the binaries and the Go client.
package release

import (
	"cmp"
	"os"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/authorname"
)

// Version is the version under which this source is released. The Python and JavaScript packages
// also carry it.
const Version = "0.23.0"

// ClientName returns the name under which watchcast clients lists a program. It includes the host,
// because a proxy hides the address. The name is printable, as an HTTP header must be, even if the
// host name came from a file with CRLF line endings.
func ClientName(program string) string {
	host, _ := os.Hostname()
	return clientName(program, host)
}

func clientName(program, host string) string {
	return authorname.Clean(program + " on " + cmp.Or(strings.TrimSpace(host), "unknown") + " (" + Version + ")")
}
