package test

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// dnsVariable is the environment variable that selects the DNS server for a child process of the
// test binary.
const dnsVariable = "WATCHCAST_TEST_DNS"

// useTestDNS makes the process use the server in dnsVariable.
func useTestDNS() {
	server := os.Getenv(dnsVariable)
	if server == "" {
		return
	}
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", server)
	}}
}

// dnsServer is a DNS server for tests.
type dnsServer struct {
	conn     net.PacketConn
	mu       sync.Mutex
	known    map[string][4]byte
	answered map[dnsmessage.Question]bool
	silent   bool
}

func startDNS(t *testing.T) *dnsServer {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &dnsServer{conn: conn, known: make(map[string][4]byte), answered: make(map[dnsmessage.Question]bool)}
	var wg sync.WaitGroup
	wg.Go(n.serve)
	t.Cleanup(func() {
		conn.Close()
		wg.Wait()
	})
	return n
}

// env returns the variable for processes that use this server.
func (n *dnsServer) env() string { return dnsVariable + "=" + n.conn.LocalAddr().String() }

func (n *dnsServer) set(name string, addr [4]byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.known[name+"."] = addr
}

// setText is set with the address as text.
func (n *dnsServer) setText(name, addr string) { n.set(name, netip.MustParseAddr(addr).As4()) }

func (n *dnsServer) forget(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.known, name+".")
}

// silence makes the server drop all further queries.
func (n *dnsServer) silence() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silent = true
}

// hasAnswered reports whether the server has answered both queries of a lookup for name.
func (n *dnsServer) hasAnswered(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	a := dnsmessage.Question{Name: dnsmessage.MustNewName(name + "."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	aaaa := a
	aaaa.Type = dnsmessage.TypeAAAA
	return n.answered[a] && n.answered[aaaa]
}

func (n *dnsServer) serve() {
	buf := make([]byte, 512)
	for {
		size, from, err := n.conn.ReadFrom(buf)
		if err != nil {
			return
		}
		var m dnsmessage.Message
		if m.Unpack(buf[:size]) != nil || len(m.Questions) != 1 {
			continue
		}
		q := m.Questions[0]
		n.mu.Lock()
		addr, ok := n.known[q.Name.String()]
		silent := n.silent
		n.answered[q] = !silent
		n.mu.Unlock()
		if silent {
			continue
		}
		m.Response, m.RecursionAvailable, m.Additionals = true, true, nil
		switch {
		case !ok:
			m.RCode = dnsmessage.RCodeNameError
		case q.Type == dnsmessage.TypeA:
			m.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Type: q.Type, Class: q.Class},
				Body:   &dnsmessage.AResource{A: addr},
			}}
		}
		if answer, err := m.Pack(); err == nil {
			n.conn.WriteTo(answer, from)
		}
	}
}
