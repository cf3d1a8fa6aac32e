package watch

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left on device") }

// TestOutputErrorExits: if writing to standard output fails, the command exits with a one-line
// error. That also applies to the final statistics.
func TestOutputErrorExits(t *testing.T) {
	n := clitest.StartNode(t)
	clitest.Put(t, n, "k", "v")
	for _, form := range []string{"--stats", "--json", "--state"} {
		stderr := &clitest.Buffer{}
		code := Subscriber(t.Context(), []string{"-s", n.NATSURL(), "--state", form, "--count", "1", "k"}, fullDisk{}, stderr)
		if want := "subscriber: cannot print: no space left on device\n"; code != cli.Failed || stderr.String() != want {
			t.Errorf("%s: exit code %d, stderr %q; want %d and %q", form, code, stderr, cli.Failed, want)
		}
	}
}

// screen is a terminal that supports what meter needs.
type screen struct {
	rows []string
	at   int
}

func (s *screen) Write(p []byte) (int, error) {
	for line := range strings.Lines(string(p)) {
		if up, ok := strings.CutPrefix(line, "\x1b["); ok {
			if n, row, ok := strings.Cut(up, "A"); ok {
				if n, err := strconv.Atoi(n); err == nil {
					s.at, line = s.at-n, row
				}
			}
		}
		if line == "" {
			continue
		}
		if s.at == len(s.rows) {
			s.rows = append(s.rows, "")
		}
		s.rows[s.at] = strings.TrimSuffix(strings.TrimPrefix(line, "\x1b[2K"), "\n")
		s.at++
	}
	return len(p), nil
}

// TestStatsDoNotOverwriteMessages: on a terminal, statistics overwrite the previous ones, but not a
// message that was printed since.
func TestStatsDoNotOverwriteMessages(t *testing.T) {
	terminal := &screen{}
	reporter := connect.NewReporter("subscriber", terminal)
	m := newMeter(terminal, reporter, &watchSet{}, true)
	figures := func() {
		t.Helper()
		if err := m.print(); err != nil {
			t.Fatal(err)
		}
	}
	figures()
	figures()
	rows := len(terminal.rows)
	reporter.Printf("a loss")
	figures()
	m.change(nats.Update{Kind: nats.Changed, Asked: true})
	figures()
	if n := len(terminal.rows); n != 2*rows+1 || terminal.rows[rows] != "subscriber: a loss" || !strings.HasPrefix(terminal.rows[rows+1], "changes   1,") {
		t.Errorf("want the loss reported between two tables; the terminal shows\n%s", strings.Join(terminal.rows, "\n"))
	}
}
