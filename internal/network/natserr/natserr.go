// Package natserr classifies the errors of a NATS connection. Their messages contain URLs, paths
// and subjects, so other packages never search them for words.
package natserr

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/nats-io/nats.go"
)

// IsTLSRejection reports whether an attempt to connect has failed because one side does not accept
// the other's certificate or TLS settings, or because the client's files are invalid. A handshake
// that is interrupted or times out is an outage instead.
func IsTLSRejection(err error) bool {
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return failed.Op == "remote error" || failed.Op == "local error" // crypto/tls reports alerts this way
	}
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError)) ||
		errors.Is(err, nats.ErrTLS) && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// errLoginTimeout matches the server's error, which nats.go compares by its text in lower case.
var errLoginTimeout = errors.New("nats: authentication timeout")

// IsLoginTimeout reports whether the server has dropped a client because its login came too late.
// That is no verdict on the credentials: a busy host on either side can cause it.
func IsLoginTimeout(err error) bool { return errors.Is(err, errLoginTimeout) }

// HeldBack is a node's response to the login of a user that it holds back. Unlike an authorization
// error, it does not make a client stop reconnecting.
const HeldBack = "this node holds back the user, because most nodes define it otherwise; try another node, and give every node the same users file"

var errHeldBack = errors.New("nats: " + HeldBack)

// IsHeldBack reports whether a login has failed with [HeldBack].
func IsHeldBack(err error) bool { return errors.Is(err, errHeldBack) }

// Action is what a user may do with a subject, in the words of the NATS server.
type Action string

// The actions that a NATS server can deny.
const (
	Publish   Action = "Publish"
	Subscribe Action = "Subscription"
)

// Denied returns the action and the subject that the server has denied, given an error from the
// connection's handler or its LastError. For any other error, both are empty.
//
// WORKAROUND(nats-io/nats.go): remove when a permission error has fields. TestDenied pins the text.
func Denied(err error) (_ Action, subject string) {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return "", ""
	}
	for _, action := range []Action{Publish, Subscribe} {
		quoted, ok := strings.CutPrefix(err.Error(), fmt.Sprintf("%v: Permissions Violation for %s to ", nats.ErrPermissionViolation, action))
		if _, err := fmt.Sscanf(quoted, "%q", &subject); ok && err == nil {
			return action, subject
		}
	}
	return "", ""
}

// Forbidden is a client's error for a missing permission.
type Forbidden struct {
	Text    string // what the user may not do
	Subject string // of the request or the events; empty if the permission is not about keys
	Err     error  // matches [nats.ErrPermissionViolation]
}

func (e *Forbidden) Error() string {
	return fmt.Sprintf("nats: %s: %v", e.Text, nats.ErrPermissionViolation)
}

// Unwrap returns Err.
func (e *Forbidden) Unwrap() error { return e.Err }
