// Package localtoken logs commands in on their node's host. Whoever can read the data directory has
// all the data anyway, so the node keeps a token with full access there.
//
// The node names the file when it rejects a request from its own host. Any server could name it, so
// the file also says where the node listens, and a command sends the token nowhere else. Each start
// has a new token, so a process that takes over the port of a stopped node learns nothing of use.
package localtoken

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

const (
	// Name is the name of the file in the data directory.
	Name = "local-token"

	header  = "Watch-Token-File" // of a 401: the file's absolute path, percent-encoded
	maxSize = 1 << 10
)

type content struct {
	Listen netip.AddrPort `json:"listen"`
	Token  string         `json:"token"`
}

// Write stores the token of a node that already listens at an address.
func Write(file, token string, listen net.Addr) error {
	data, err := json.Marshal(content{addrPort(listen), token})
	if err != nil {
		return err
	}
	os.Remove(file) // a replacement would inherit its mode, which Kubernetes opens to the group
	f, err := atomicfile.Create(file, file+".new", 0o600)
	if err != nil {
		return err
	}
	f.NoSync = true // the token ends with the process
	return f.Put(append(data, '\n'))
}

// Offer names the file in the response to a request from this host.
func Offer(w http.ResponseWriter, r *http.Request, file string) {
	server, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	client, _ := netip.ParseAddrPort(r.RemoteAddr)
	if onThisHost(client, addrPort(server)) {
		w.Header().Set(header, url.PathEscape(file))
	}
}

// ErrNone means that the server has no token for this host.
var ErrNone = errors.New("no local token")

// Read returns the token that a response has offered, if the connection on which it arrived leads
// to the node that wrote the token.
func Read(response http.Header, conn net.Conn) (string, error) {
	server := addrPort(conn.RemoteAddr())
	file, _ := url.PathUnescape(response.Get(header))
	// On Windows, opening a path that starts with two separators logs in at another host.
	if !onThisHost(server, addrPort(conn.LocalAddr())) || !filepath.IsAbs(file) || filepath.Base(file) != Name || len(filepath.VolumeName(file)) > len("C:") {
		return "", ErrNone
	}
	var data []byte
	info, err := os.Lstat(file)
	if err == nil && info.Mode().IsRegular() && info.Size() <= maxSize {
		data, err = os.ReadFile(file)
	}
	if errors.Is(err, fs.ErrPermission) {
		return "", fmt.Errorf("read the local token: %w", err)
	}
	var c content
	if json.Unmarshal(data, &c) != nil || !covers(c.Listen, server) {
		return "", ErrNone
	}
	return c.Token, nil
}

// onThisHost reports whether the other end of a connection is on this host.
func onThisHost(other, own netip.AddrPort) bool {
	return other.IsValid() && (other.Addr().IsLoopback() || other.Addr() == own.Addr())
}

// covers reports whether a listener gets the connections to an address of its host. Go reports a
// listener for both IP versions as [::].
func covers(listen, to netip.AddrPort) bool {
	ip := listen.Addr()
	return listen.Port() == to.Port() && (ip == to.Addr() || ip.IsUnspecified() && (ip.Is6() || to.Addr().Is4()))
}

func addrPort(a net.Addr) (parsed netip.AddrPort) {
	if a != nil {
		parsed, _ = netip.ParseAddrPort(a.String())
	}
	return parsed
}
