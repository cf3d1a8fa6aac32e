package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/network/certs"
)

const certsText = `Generates certificates for the nodes of a cluster. Creates a CA in DIR if there is none, and a subdirectory for each node. Copy each subdirectory to its node, and start the node with --certs.

    {} certs certs --peers n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3
    {} node --certs n1 --id n1 --peers n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3

To add a node, run the command again with that node in --peers. Existing files are not changed.

--renew replaces the certificates with new ones that are valid for ten years. Without --peers, it renews every node in DIR and keeps its addresses. Copy each node's three files to it, one node at a time. No restart is needed.

    {} certs certs --renew
    {} certs certs --renew --peers n2=10.0.0.9

Keep ca.key on a host that runs no node: anyone who has it can issue node certificates.

Exit codes: 0 done; 1 failed; 2 usage error.`

// nodeID matches the IDs that a node accepts. They are valid directory names on every platform.
var nodeID = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

type certsFlags struct {
	Dir   string `arg:"" placeholder:"DIR" env:"-" help:"Directory for the CA and the per-node subdirectories."`
	Peers Peers  `placeholder:"ID=HOST,..." help:"Node IDs and addresses, in the format of the nodes' --peers."`
	Renew bool   `env:"-" help:"Replace the node certificates and the CA certificate."`
}

// Validate rejects IDs and addresses with which a node would not start.
func (f *certsFlags) Validate() error {
	if len(f.Peers) == 0 && !f.Renew {
		return errors.New("--peers is missing; list the nodes, such as --peers n1=10.0.0.1,n2=10.0.0.2")
	}
	for id, address := range f.Peers {
		if !nodeID.MatchString(id) {
			return fmt.Errorf("--peers contains the invalid node ID %q; use up to 64 letters, digits, dashes and underscores", id)
		}
		if host := hostOf(address); host == "" || strings.ContainsAny(host, "/ ,") {
			return fmt.Errorf("--peers specifies %q for %s; pass the host name or IP address at which the other nodes reach it", address, id)
		}
	}
	return nil
}

// hostOf returns the host of an address, with or without a port.
func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return strings.Trim(address, "[]")
}

// certs implements the certs command.
func (p Program) certs(_ context.Context, args []string, stdout, stderr io.Writer) int {
	f := &certsFlags{}
	if _, code, done := cli.Parse(f, p.of("certs"), p.text(certsText), args, stdout, stderr); done {
		return code
	}
	if err := f.write(stdout); err != nil {
		fmt.Fprintf(stderr, "%s: %s\n", p.of("certs"), cli.OneLine(err))
		return cli.Failed
	}
	return cli.OK
}

// localNames are included in every certificate besides the node's address, for commands that run on
// the node's host.
var localNames = []string{"localhost", "127.0.0.1", "::1"}

func (f *certsFlags) write(stdout io.Writer) error {
	if len(f.Peers) == 0 {
		if err := f.findPeers(); err != nil {
			return err
		}
	}
	ids := slices.Sorted(maps.Keys(f.Peers))
	var missing []string
	for _, id := range ids { // check everything before anything is changed
		dir := filepath.Join(f.Dir, id)
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			missing = append(missing, id)
			continue
		}
		if f.Renew {
			continue
		}
		cert, err := certs.ReadNode(dir)
		if err == nil {
			err = cert.Leaf.VerifyHostname(hostOf(f.Peers[id]))
		}
		if err != nil {
			return fmt.Errorf("%s exists, but its certificate is not for %s at %s; add --renew to replace it: %w", dir, id, f.Peers[id], err)
		}
	}
	open := certs.OpenAuthority
	if f.Renew {
		open = certs.RenewAuthority
	}
	ca, err := open(f.Dir)
	if err != nil {
		return err
	}
	for _, id := range ids {
		dir, what, write := filepath.Join(f.Dir, id), "already exists", ca.RenewNode
		if slices.Contains(missing, id) {
			what, write = "created", ca.WriteNode
		} else if f.Renew {
			what = "renewed"
		}
		if what != "already exists" {
			if err := write(dir, id, append([]string{hostOf(f.Peers[id])}, localNames...)...); err != nil {
				return err
			}
		}
		fmt.Fprintf(stdout, "%s  %s, for %s at %s\n", dir, what, id, hostOf(f.Peers[id]))
	}
	key := filepath.Join(f.Dir, "ca.key")
	if f.Renew {
		fmt.Fprintf(stdout, "\nCopy the files in each directory to its node, replacing the old ones. No restart is needed.\nThe certificates and the CA are valid until %s. Also give clients the new ca.pem before the old one expires.\n", ca.Cert.NotAfter.Format(time.DateOnly))
		return nil
	}
	fmt.Fprintf(stdout, "\nCopy each directory to its node, and start the node with --certs. Keep %s on a host that runs no node.\n", key)
	return nil
}

// findPeers sets Peers to the nodes that have a directory, with the addresses in their
// certificates.
func (f *certsFlags) findPeers() error {
	f.Peers = make(Peers)
	found, err := filepath.Glob(filepath.Join(f.Dir, "*", "node.pem"))
	if err != nil {
		return err
	}
	for _, file := range found {
		dir := filepath.Dir(file)
		cert, err := certs.ReadNode(dir)
		if err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
		if cert.Leaf.Subject.CommonName != filepath.Base(dir) {
			continue // a renamed copy of a node's directory, such as a backup of its old files
		}
		// The address comes before the local names, and is either a DNS name or an IP address.
		names, addresses := cert.Leaf.DNSNames, cert.Leaf.IPAddresses
		switch {
		case len(names) == 3 && names[0] == certs.NodeName:
			f.Peers[filepath.Base(dir)] = names[1]
		case len(names) == 2 && len(addresses) == 3:
			f.Peers[filepath.Base(dir)] = addresses[0].String()
		default:
			return fmt.Errorf("the certificate in %s was not generated by this command; pass its address in --peers", dir)
		}
	}
	if len(f.Peers) == 0 {
		return fmt.Errorf("%s contains no node directories; pass --peers", f.Dir)
	}
	return nil
}
