// Package errstest checks errors in tests.
package errstest

import (
	"errors"
	"strings"
	"testing"
)

// OneLine fails the test unless err wraps want, has one line, and mentions each of the given
// strings.
func OneLine(t *testing.T, err, want error, mentions ...string) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("error is %v; want %v", err, want)
	}
	text := err.Error()
	if strings.Contains(text, "\n") {
		t.Errorf("error has several lines:\n%s", text)
	}
	for _, m := range mentions {
		if !strings.Contains(text, m) {
			t.Errorf("error does not mention %q: %s", m, text)
		}
	}
}
