package fsm

import "fmt"

// Formats of the log and of snapshots. A cluster begins with [FirstFormat], or with [HistoryFormat] if its
// CommandInit enables history. CommandUpgrade moves it to a later one, and nothing moves it back.
// A program that does not know a format stops when it meets one of its entries or
// snapshots. So a leader proposes the upgrade only when all members know the format, and before that no command
// which needs it. Until then, every member can be replaced by the older program.
const (
	FirstFormat = 1 // of releases 704ce69 and 979dd27
	// RenewFormat adds CommandRenew and CommandCheck.
	RenewFormat = 2
	// HistoryFormat adds CommandHistory, authors and purges, and versions in snapshots.
	HistoryFormat = 3

	// Format is the latest format that this program knows.
	Format = HistoryFormat
)

// Needs returns the format in which a cluster must be for the command.
func (c Command) Needs() int {
	format := FirstFormat
	if int(c.Op) < len(commandFields) {
		format = max(format, commandFields[c.Op].format)
	}
	if c.Author.Name != "" || c.Purge || c.History.Enabled() {
		format = max(format, HistoryFormat)
	}
	for _, part := range c.Batch {
		format = max(format, part.Needs())
	}
	return format
}

// parseFormat returns the format of an upgrade.
func parseFormat(n uint64) (int, error) {
	switch {
	case n > Format && n < maxPlausible:
		return 0, newerFormat("log entry", byte(n), Format, ErrBadCommand)
	case n <= FirstFormat || n > Format:
		return 0, fmt.Errorf("its format is %d; it must be %d to %d", n, FirstFormat+1, Format)
	}
	return int(n), nil
}

// Format returns the format of the cluster. Any goroutine may call it.
func (f *FSM) Format() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.read().format
}

// upgrade moves the state to a later format.
func (s *store) upgrade(format int) { s.format = max(s.format, format) }

// checkFormat refuses a command that the present format does not have.
func (s *store) checkFormat(c *Command) error {
	if needs := c.Needs(); needs > s.format {
		return fmt.Errorf("%w: it needs format %d, and the cluster has format %d", ErrOldFormat, needs, s.format)
	}
	return nil
}
