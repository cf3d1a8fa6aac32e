package main

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func TestUsageErrorsQuoteNeitherAValueNorACheckToken(t *testing.T) {
	t.Parallel()
	url := clitest.StartNode(t).NATSURL()
	for _, line := range []string{
		"put k s3cret --file f",
		"hold k v --check localhost:80/health?token=s3cret",
		"hold k v --check ::1:80/health?token=s3cret",
		"hold k v --check tcp://user:s3cret@::1:80/s3cret",
		"hold k v --check http://user:s3cret@[::1/health?token=s3cret",
	} {
		words := strings.Fields(line)
		command := clitest.Start(t, commandOf(words[0]), url, words[1:]...)
		if code := command.Wait(); code != cli.Usage || strings.Contains(command.Stderr.String(), "s3cret") {
			t.Errorf("%s: exit code %d and %q; want a usage error without the secret", line, code, command.Stderr)
		}
	}
}
