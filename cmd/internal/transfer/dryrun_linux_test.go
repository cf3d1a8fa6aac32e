package transfer_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
)

// The dry run of a first import prints only the plan for a script. At a terminal it adds the
// revision.
func TestDryRunPrintsItsRevisionAtATerminal(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	dryRun := func(out io.Writer) {
		if code := transfer.Import(t.Context(), []string{"-s", n.NATSURL(), "-n", "--prefix=>", "-"}, strings.NewReader(`{"port": 1}`), out, out); code != cli.OK {
			t.Errorf("exit code %d, want 0", code)
		}
	}
	var captured clitest.Buffer
	dryRun(&captured)
	if captured.String() != "+ port  1\n" {
		t.Errorf("redirected output = %q, want the plain plan", &captured)
	}

	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	number, err := unix.IoctlGetUint32(int(screen.Fd()), unix.TIOCGPTN)
	if err := errors.Join(err, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	dryRun(terminal)
	terminal.Close()
	shown, _ := io.ReadAll(screen) // ends with EIO
	if !strings.Contains(string(shown), "--if-rev") {
		t.Errorf("the terminal shows %q; want --if-rev", shown)
	}
}
