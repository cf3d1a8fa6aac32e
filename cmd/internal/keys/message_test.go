package keys

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/nats"
)

func TestRejectionOfAMessageByAnOldNodeNamesTheFlag(t *testing.T) {
	t.Parallel()
	for header, explained := range map[string]bool{"Kv-Message": true, "Kv-Type": false} {
		rejection := &nats.Error{Code: nats.CodeBadRequest, Description: `header "` + header + `" is not supported by this operation; it accepts Kv-Request-Id`}
		explainMessageRejection(rejection)
		if strings.Contains(rejection.Description, "omit -m") != explained || (ExitCode(rejection) == cli.Failed) != explained {
			t.Errorf("%s: exit code %d, %s", header, ExitCode(rejection), rejection.Description)
		}
	}
}
