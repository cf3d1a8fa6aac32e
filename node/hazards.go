package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Some settings are valid, but can leak a secret, mix two clusters or isolate the node.
// [Config.Check] reports them, and a new node does not start. A node with data may be restarting
// unattended, so it closes what it can and starts.

// checkRoots rejects a custom subject root if the other is unset. A cluster with the default roots
// on the same servers would share that one, and with different event subjects neither cluster could
// notice. It must be called before the defaults of Subjects are set.
func (c *Config) checkRoots() error {
	set, unset, shared := "--watch-root", "--kv-root "+protocol.DefaultKVRoot, "requests"
	switch s := c.Subjects; {
	case c.NATSURL == "":
		return nil
	case s.KV == "" && s.Watch != "" && s.Watch != protocol.DefaultWatchRoot:
	case s.Watch == "" && s.KV != "" && s.KV != protocol.DefaultKVRoot:
		set, unset, shared = "--kv-root", "--watch-root "+protocol.DefaultWatchRoot, "events"
	default:
		return nil
	}
	return errs.BadConfig("only %s is set, so this cluster would share its %s with any other on these NATS servers; set both roots, or pass %s if there is no other cluster",
		set, shared, unset)
}

// protectedFiles returns the secret files, including the one that the configuration was read from.
func (c *Config) protectedFiles() []string {
	if c.secretSource == "" {
		return c.secretFiles()
	}
	return append(c.secretFiles(), c.secretSource)
}

// checkSecretFile returns an error if other users on this host can read or change a secret file.
func checkSecretFile(file string) error {
	if !isExposed(file) {
		return nil
	}
	return errs.BadConfig("other users on this host can read or change the secret file %s; run chmod o-rwx on it, and share it through its group if you must", file)
}

// closeHazards applies the rule above. roots is the result of [Config.checkRoots].
func (n *Node) closeHazards(roots error) error {
	isNew, log := !n.config.hasStarted(), logging.Unlimited(n.log)
	if roots != nil {
		if isNew {
			return roots
		}
		log.Warn("a new node would not start with these roots", "error", roots)
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	if err := n.config.checkReachable(n.config.lookupUntil(ctx)); err != nil {
		if isNew {
			return err
		}
		log.Warn("a new node would not start with this address", "error", err)
	}
	for _, file := range n.config.protectedFiles() {
		exposed := checkSecretFile(file)
		if exposed == nil {
			continue
		}
		if isNew {
			return exposed
		}
		switch err := closeToOthers(file); {
		case err == nil:
			log.Warn("closed a secret file that other users on this host could read or change; rotate the secret", "file", file)
		case errors.Is(err, errno.ReadOnly): // a container's mount, whose mode is about the users of another system
			log.Warn("a new node would not start with this read-only file", "error", exposed)
		default:
			return fmt.Errorf("%w: %w", exposed, err)
		}
	}
	return nil
}

func closeToOthers(file string) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	return os.Chmod(file, info.Mode()&^fs.FileMode(0o007))
}
