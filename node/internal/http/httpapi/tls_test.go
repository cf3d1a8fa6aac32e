package httpapi

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestCertificateIsGone: files that existed when the configuration was validated may be missing
// when the server starts, for example while they are being replaced. That is an ordinary
// configuration error.
func TestCertificateIsGone(t *testing.T) {
	t.Parallel()
	gone := filepath.Join(t.TempDir(), "gone.pem")
	_, err := Start(Options{Listen: "127.0.0.1:0", TLS: TLS{Cert: gone, Key: gone}, Logger: slog.New(slog.DiscardHandler)}, nil)
	if !errors.Is(err, errs.ErrConfig) {
		t.Errorf("start with a missing certificate = %v, want ErrConfig", err)
	}
}
