package dial

import (
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// A handler may prompt for the secret, or return the next of several candidates, so the hint must
// not call it again.
func TestRejectedLoginCallsItsHandlerOnce(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.Authorization = "right" })
	calls := 0
	secret := func() string {
		calls++
		return "right\n"
	}
	for name, login := range map[string]nats.Option{
		"token":    nats.TokenHandler(secret),
		"password": nats.UserInfoHandler(func() (string, string) { return "app", secret() }),
	} {
		calls = 0
		_, err := Connect(t.Context(), broker.ClientURL(), []nats.Option{login})
		if !errors.Is(err, nats.ErrAuthorization) || !strings.Contains(err.Error(), "ends with a newline") || calls != 1 {
			t.Errorf("%s: %v after %d calls; want a hint after 1", name, err, calls)
		}
	}
}
