package server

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
	"github.com/watchcast/watchcast/internal/certs"
)

const certsText = `Makes certificates for the nodes of a cluster. DIR gets a CA, unless it has one, and a directory for each node, named after it. Copy this directory to the node, and start the node with --certs.

    {} certs certs --peers n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3
    {} node --certs n1 --id n1 --peers n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3

For a new node, run this again with the new one. Existing files are not changed.

With --renew, the nodes get new certificates in place of the old ones, for another ten years. Without --peers these are all nodes in DIR, with the addresses that they have. Copy the three files in the directory of each node to the node, one node after the other. No restart is needed.

    {} certs certs --renew
    {} certs certs --renew --peers n2=10.0.0.9

Keep ca.key on a machine without a node: anyone who has it can make certificates for nodes.

Exit codes: 0 done; 1 failed, with the reason on standard error; 2 wrong flags.`

// nodeID matches the ids that a node accepts. They are valid names of directories on every system.
var nodeID = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

type certsFlags struct {
	Dir   string `arg:"" env:"-" help:"Directory for the CA and the directories of the nodes."`
	Peers peers  `placeholder:"ID=HOST,..." help:"The nodes and their addresses, as in --peers of the nodes."`
	Renew bool   `env:"-" help:"Replace the certificates of the nodes, and that of the CA."`
}

// Validate refuses ids and addresses with which a node would not start.
func (f *certsFlags) Validate() error {
	if len(f.Peers) == 0 && !f.Renew {
		return errors.New("--peers is missing; give the nodes, such as --peers n1=10.0.0.1,n2=10.0.0.2")
	}
	for id, address := range f.Peers {
		if !nodeID.MatchString(id) {
			return fmt.Errorf("--peers has the node %q; give up to 64 letters, digits, dashes and underscores", id)
		}
		if host := hostOf(address); host == "" || strings.ContainsAny(host, "/ ,") {
			return fmt.Errorf("--peers has %q for %s; give the host name or IP address at which the other nodes reach it", address, id)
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

// certs is the command "certs".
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

// local are the names in every certificate besides the address of the node. The commands on a node's machine use
// them.
var local = []string{"localhost", "127.0.0.1", "::1"}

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
		dir, what, write := filepath.Join(f.Dir, id), "was there already", ca.RenewNode
		if slices.Contains(missing, id) {
			what, write = "made", ca.WriteNode
		} else if f.Renew {
			what = "renewed"
		}
		if what != "was there already" {
			if err := write(dir, id, append([]string{hostOf(f.Peers[id])}, local...)...); err != nil {
				return err
			}
		}
		fmt.Fprintf(stdout, "%s  %s, for %s at %s\n", dir, what, id, hostOf(f.Peers[id]))
	}
	key := filepath.Join(f.Dir, "ca.key")
	if f.Renew {
		fmt.Fprintf(stdout, "\nCopy the files of each directory to its node, in place of the old ones. No restart is needed.\n"+
			"The certificates and the CA are valid until %s. Give the new ca.pem to clients, too, before the old one ends.\n", ca.Cert.NotAfter.Format(time.DateOnly))
		return nil
	}
	fmt.Fprintf(stdout, "\nCopy each directory to its node, and start the node with --certs. Keep %s on a machine without a node.\n", key)
	return nil
}

// findPeers sets Peers to the nodes that have a directory, with the addresses in their certificates.
func (f *certsFlags) findPeers() error {
	f.Peers = make(peers)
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
			continue // a copy of a node's directory, in which somebody keeps its old files
		}
		// The address comes before the local names, and is either a DNS name or an IP address.
		names, addresses := cert.Leaf.DNSNames, cert.Leaf.IPAddresses
		switch {
		case len(names) == 3 && names[0] == certs.NodeName:
			f.Peers[filepath.Base(dir)] = names[1]
		case len(names) == 2 && len(addresses) == 3:
			f.Peers[filepath.Base(dir)] = addresses[0].String()
		default:
			return fmt.Errorf("the certificate in %s was not made by this command; give its address in --peers", dir)
		}
	}
	if len(f.Peers) == 0 {
		return fmt.Errorf("%s has no directories of nodes; give --peers", f.Dir)
	}
	return nil
}
