package errs

import (
	"errors"
	"fmt"
	"net"
	"syscall"
)

// Listen returns the error for an address that cannot be listened on, with advice for the operator.
// field is the field of the configuration that has the address. The error wraps [ErrListen].
func Listen(field Field, addr string, err error) error {
	mend := "use another address"
	unknown := (*net.DNSError)(nil)
	switch {
	case errors.As(err, &unknown):
		mend = fmt.Sprintf("the name %s does not resolve on this host; check the hosts file and DNS, or use one of this host's IP addresses", unknown.Name)
	case errors.Is(err, syscall.EADDRINUSE):
		mend = "stop the process that is using the port, or use another address (port 0 picks a free port)"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		mend = "this host does not have that address; use one of its own, or 0.0.0.0 for all of them"
	case errors.Is(err, syscall.EACCES):
		mend = "this user may not use the port; use one above 1023"
	}
	return fmt.Errorf("%w on %s for %s: %s: %w", ErrListen, addr, field, mend, err)
}
