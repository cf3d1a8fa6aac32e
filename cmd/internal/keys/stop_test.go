package keys_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
)

// A signal stops put and import while they are blocked on standard input.
func TestInterruptWhileReadingStdin(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // if the command fails to stop, it contacts only this listener
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	for args, run := range map[string]clitest.ReadingCommand{"-": transfer.Import, "k -": keys.Put} {
		stdin, in := io.Pipe()
		t.Cleanup(func() { in.Close() })
		s := clitest.StartReading(t, run, stdin, "nats://"+mute.Addr().String(), strings.Fields(args)...)
		if _, err := in.Write([]byte("{")); err != nil { // returns when the command has read it
			t.Fatal(err)
		}
		s.Cancel()
		if code := s.Wait(); code != cli.Failed || !strings.HasSuffix(s.Stderr.String(), ": interrupted\n") {
			t.Errorf("exit code %d, stderr %q; want a failure that reports the interruption", code, s.Stderr)
		}
	}
}
