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

	"github.com/watchcast/watchcast/internal/jsonerr"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// handshake is the first message in each direction on a Raft connection. The dialing node sends first.
type handshake struct {
	datadir.Identity
	Refused refusal `json:"refused,omitempty"` // only in the response

	// Releases 0.1 and 0.2 do not send the fields below.
	Run string `json:"run,omitempty"` // see [Process]
	At  string `json:"at,omitempty"`  // the sender's listen address; in a refusal, the other process's address

	Proof string `json:"proof,omitempty"` // of the dialing node's cluster secrets; see [Secrets]
}

// refusal is why a node refuses a Raft connection from another one.
type refusal string

const (
	otherCluster refusal = "cluster" // the nodes belong to different clusters
	sameID       refusal = "id"      // another process uses the dialing node's ID
	otherSecret  refusal = "secret"  // the nodes have no cluster secret in common
)

const (
	// HandshakeMagic starts each handshake. [Port] recognizes it by its first byte, with which no HTTP request can
	// start.
	HandshakeMagic = "\x01WCR"
	maxHandshake   = 4 << 10 // maximum length of the JSON
)

// send writes the magic, the length of the JSON in two bytes, and the JSON.
func (h handshake) send(w io.Writer) error {
	data, err := json.Marshal(h)
	if err != nil {
		return err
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

// greetDialed exchanges handshakes with a node that this one dialed. at is its address in Raft's configuration.
func (a *PeerAuth) greetDialed(conn *streamConn, at raft.ServerAddress, timeout time.Duration) error {
	return withTimeout(conn.Conn, timeout, func() error {
		self := handshake{Identity: a.Self.Get(), Run: a.Run, At: conn.layer.listener.Addr().String(), Proof: a.Secrets.proof()}
		if err := self.send(conn.Conn); err != nil {
			return err
		}
		var peer handshake
		if err := peer.receive(conn.Conn); err != nil {
			return fmt.Errorf("no valid handshake from %s: %w", conn.RemoteAddr(), err)
		}
		switch peer.Refused {
		case sameID:
			return a.failSameID(peer.Node, conn.RemoteAddr(), peer.At)
		case otherSecret:
			return errOtherSecret
		}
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
		answer := handshake{Identity: a.Self.Get(), Run: a.Run}
		answer.At = a.otherProcess(Process{peer.Identity, peer.Run, peerAddress(peer.At, conn.RemoteAddr())})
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
