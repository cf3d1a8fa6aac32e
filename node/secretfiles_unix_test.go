//go:build unix

package node

import (
	"io/fs"
	"strings"
	"testing"
)

// TestAllSecretFiles: the check covers every kind of secret file, and no other file.
func TestAllSecretFiles(t *testing.T) {
	t.Parallel()
	c := Config{
		ClusterSecretFile:  "a",
		HTTPTokenFile:      "b",
		HTTPTLS:            HTTPTLS{Cert: "x", Key: "c"},
		RaftTLS:            RaftTLS{Cert: "x", Key: "d", CA: "x"},
		NATSTLS:            NATSTLS{Cert: "x", Key: "e", CA: "x"},
		NATSLogin:          NATSLogin{Creds: "f", NKey: "g"},
		NATSPublisherLogin: NATSLogin{Creds: "f", NKey: "h"},
		Certs:              "i",
		NATSConfig:         "x",
	}
	if files := strings.Join(c.secretFiles(), " "); files != "a b c d e f g h i/node.key" {
		t.Errorf("secret files = %s, want a to h and i/node.key", files)
	}
}

// TestSecretMounts: Kubernetes and Docker mount secrets world-readable and owned by root, which
// is accepted. A world-readable file of the node's own user is not.
func TestSecretMounts(t *testing.T) {
	t.Parallel()
	const root, user, other = 0, 1000, 1001
	for _, c := range []struct {
		mode        fs.FileMode
		owner, self uint32
		want        bool
	}{
		{0o444, root, root, false},
		{0o644, root, root, false},
		{0o444, root, user, false},
		{0o644, root, user, false},
		{0o640, root, user, false},
		{0o644, other, root, false},
		{0o600, user, user, false},
		{0o660, user, user, false},
		{0o644, user, user, true},
		{0o666, user, user, true},
		{0o666, root, root, true},
		{0o666, root, user, true},
	} {
		if got := exposes(c.mode, c.owner, c.self); got != c.want {
			t.Errorf("mode %o of user %d, in a process of user %d: exposed = %t, want %t", c.mode, c.owner, c.self, got, c.want)
		}
	}
}
