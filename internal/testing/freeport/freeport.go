// Package freeport finds free addresses for tests and benchmarks. The nodes of a cluster must
// know each other's addresses before they listen.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
)

// These ports are below the range from which Linux assigns ports automatically. A process takes
// them in blocks, and keeps a listener on the first port of each block, so that no other process
// takes the same one. They start above 10080, which fetch in browsers and Node.js refuses.
const first, block, blocks = 10128, 64, 353

var claimed struct {
	sync.Mutex
	block int // the next block to try
	ports []int
	held  []net.Listener // until the process ends
}

func init() { claimed.block = rand.IntN(blocks) } // so that few blocks have to be tried

// ErrNone is returned if no port is free.
var ErrNone = errors.New("freeport: no port is free")

// Find returns a loopback address with a free port. The system does not assign this port
// automatically, and Find does not return it again in any process while this one runs, so nothing
// else takes the port before it is used or while its node restarts.
func Find() (string, error) {
	claimed.Lock()
	defer claimed.Unlock()
	for {
		for len(claimed.ports) > 0 {
			port := claimed.ports[0]
			claimed.ports = claimed.ports[1:]
			if l, err := listen(port); err == nil {
				return l.Addr().String(), l.Close()
			}
		}
		if !claim() {
			return "", ErrNone
		}
	}
}

// claim takes another block of ports.
func claim() bool {
	for range blocks {
		port := first + claimed.block*block
		claimed.block = (claimed.block + 1) % blocks
		if l, err := listen(port); err == nil {
			claimed.held = append(claimed.held, l)
			for range block - 1 {
				port++
				claimed.ports = append(claimed.ports, port)
			}
			return true
		}
	}
	return false
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
}

// Address is like Find, and fails the test if there is an error.
func Address(t testing.TB) string {
	t.Helper()
	addr, err := Find()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// Port returns only the port of an Address.
func Port(t testing.TB) int {
	t.Helper()
	addr, err := net.ResolveTCPAddr("tcp", Address(t))
	if err != nil {
		t.Fatal(err)
	}
	return addr.Port
}
