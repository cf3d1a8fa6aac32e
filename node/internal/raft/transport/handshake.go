package transport

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// handshake is the first message in each direction on a Raft connection. The dialing node sends
// first.
type handshake struct {
	Process // in a refusal, At is the address of the other process with the dialing node's ID

	Refused refusal `json:"refused,omitempty"` // only in the response
	Proof   string  `json:"proof,omitempty"`   // of the dialing node's cluster secrets; see [Secrets]
}

// process returns the node that has sent the handshake from an address.
func (h handshake) process(from net.Addr) Process {
	h.At = peerAddress(h.At, from)
	return h.Process
}

// refusal is why a node refuses a Raft connection from another one.
type refusal string

const (
	otherCluster refusal = "cluster" // the nodes belong to different clusters
	sameID       refusal = "id"      // another process uses the dialing node's ID
	otherSecret  refusal = "secret"  // the dialing node has not proved one of the other's secrets
)

const (
	// HandshakeMagic starts each handshake. [Port] recognizes it by its first byte, with which no
	// HTTP request can start.
	HandshakeMagic = "\x01WCR"
	maxHandshake   = 4 << 10 // maximum length of the JSON
)

// send writes the magic, the length of the JSON in two bytes, and the JSON.
func (h handshake) send(w io.Writer) error {
	data, err := json.Marshal(h)
	if err != nil {
		return err
	}
	if len(data) > maxHandshake && h.Standing != nil { // with dozens of voters; the receiver enforces this limit
		h.Standing = nil
		return h.send(w)
	}
	frame := binary.BigEndian.AppendUint16([]byte(HandshakeMagic), uint16(len(data)))
	_, err = w.Write(append(frame, data...))
	return err
}

// receive reads a handshake without consuming any later bytes, which belong to Raft.
func (h *handshake) receive(r io.Reader) error {
	head := make([]byte, len(HandshakeMagic)+2)
	if _, err := io.ReadFull(r, head); err != nil {
		return err
	}
	n := binary.BigEndian.Uint16(head[len(HandshakeMagic):])
	if string(head[:len(HandshakeMagic)]) != HandshakeMagic || n > maxHandshake {
		return errors.New("it is not from the Raft address of a Watchcast node")
	}
	data := make([]byte, n)
	if _, err := io.ReadFull(r, data); err != nil {
		return err
	}
	return jsonerr.Plain(json.Unmarshal(data, h))
}

// greetDialed exchanges handshakes with a node that this one dialed. at is its address in Raft's
// configuration, and fallback is [Process.Fallback].
func (a *PeerAuth) greetDialed(conn *streamConn, at raft.ServerAddress, fallback bool, timeout time.Duration) error {
	return withTimeout(conn.Conn, timeout, func() error {
		self := handshake{Process: a.Describe(), Proof: a.Secrets.proof()}
		self.At, self.Fallback = conn.layer.listener.Addr().String(), fallback
		if err := self.send(conn.Conn); err != nil {
			return err
		}
		var peer handshake
		if err := peer.receive(conn.Conn); err != nil {
			return fmt.Errorf("no valid handshake from %s: %w", conn.RemoteAddr(), err)
		}
		switch peer.Refused {
		case sameID:
			if fallback && peer.Cluster != self.Cluster { // it is joining some cluster, and does not know which one yet
				return fmt.Errorf("%s at %s knows another node with this ID", peer.Node, conn.RemoteAddr())
			}
			return a.failSameID(peer.Node, conn.RemoteAddr(), peer.At)
		case otherSecret:
			return secretError(self.Proof)
		}
		peer.Fallback = fallback
		return a.check(conn, peer, at)
	})
}

// greetAccepted exchanges handshakes with a node that has dialed this one.
func (a *PeerAuth) greetAccepted(conn *streamConn, timeout time.Duration) error {
	return withTimeout(conn.Conn, timeout, func() error {
		var peer handshake
		if err := peer.receive(conn.Conn); err != nil {
			return err
		}
		if err := a.Secrets.check(peer.Proof, conn.RemoteAddr().String()); err != nil {
			return errors.Join(err, handshake{Refused: otherSecret}.send(conn.Conn))
		}
		answer := handshake{Process: a.Describe()}
		answer.At = a.otherProcess(peer.process(conn.RemoteAddr()))
		var err error
		if answer.At != "" {
			err = a.rejectCopy(peer, peerAddress(peer.At, conn.RemoteAddr()), answer.At)
		} else {
			err = a.check(conn, peer, "")
		}
		switch {
		case errors.Is(err, errs.ErrOtherCluster):
			answer.Refused = otherCluster
		case errors.Is(err, errs.ErrSameID):
			answer.Refused = sameID
		}
		return errors.Join(err, answer.send(conn.Conn))
	})
}

// previewHandshake meets a node that has dialed this one before Raft accepts connections. It does
// not respond.
func (a *PeerAuth) previewHandshake(r io.Reader, from net.Addr) {
	var peer handshake
	if peer.receive(r) == nil && a.Self.Get().Cluster == "" && a.Secrets.check(peer.Proof, from.String()) == nil {
		a.Meet(peer.process(from), dialedByPeer)
	}
}

// withTimeout calls f with a deadline on the connection, and removes the deadline after it.
func withTimeout(conn net.Conn, timeout time.Duration, f func() error) error {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	return conn.SetDeadline(time.Time{})
}
