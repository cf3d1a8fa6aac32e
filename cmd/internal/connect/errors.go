package connect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// ErrorText returns an error's message without the package prefix.
func ErrorText(err error) string {
	text := strings.TrimPrefix(err.Error(), "fanout: ")
	return strings.TrimPrefix(text, "nats: ")
}

// IsPermanent reports whether retrying is pointless, because the flags are invalid or the server
// rejects this client.
func IsPermanent(err error) bool {
	return IsUsageError(err) || rejectionAdvice(err) != "" || errors.Is(err, natsgo.ErrPermissionViolation)
}

// usageError is an error in the flags or arguments. It would occur with every server.
type usageError struct{ error }

// IsUsageError reports whether err was caused by the flags or arguments.
func IsUsageError(err error) bool { return errors.As(err, new(usageError)) }

// UsageErrorf returns an error in the flags or arguments, for which the exit code is [cli.Usage].
func UsageErrorf(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// ExitCode prints the error that a command returned, and returns the exit code.
func ExitCode(name string, err error, stderr io.Writer) int {
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		return cli.OK
	case IsUsageError(err):
		cli.PrintUsageError(stderr, name, err)
		return cli.Usage
	}
	fmt.Fprintf(stderr, "%s: %s\n", name, cli.OneLine(err))
	return cli.Failed
}

// PrintError wraps an error from writing to standard output. It returns nil for nil.
func PrintError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot print: %w", err)
}
