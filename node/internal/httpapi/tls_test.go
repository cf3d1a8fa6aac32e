package httpapi

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestCertificateIsGone: files that were there when the settings were checked may be gone when the server starts, for
// example because they are just being replaced. That is an error like any other one.
func TestCertificateIsGone(t *testing.T) {
	t.Parallel()
	gone := filepath.Join(t.TempDir(), "gone.pem")
	_, err := Start(Options{Listen: "127.0.0.1:0", TLS: TLS{Cert: gone, Key: gone}, Logger: slog.New(slog.DiscardHandler)}, nil)
	if !errors.Is(err, errs.ErrConfig) {
		t.Errorf("start with a missing certificate = %v, want ErrConfig", err)
	}
}
