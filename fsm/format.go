package fsm

import "fmt"

// Formats of the log and of snapshots. A cluster begins with [FirstFormat], or with [HistoryFormat] if its
// CommandInit enables history. CommandUpgrade moves it to a later one, and nothing moves it back. A node that
// does not support a format stops when it encounters one of its entries or snapshots, so a leader proposes
// the upgrade, and any command that needs it, only once all members support it. Until then, every member can
// be rolled back.
const (
	FirstFormat = 1 // of releases 0.1 and 0.2
	// RenewFormat adds CommandRenew and CommandCheck.
	RenewFormat = 2
	// HistoryFormat adds CommandHistory, authors and purges, and versions in snapshots.
	HistoryFormat = 3

	// LatestFormat is the latest format that this version supports. It increases with new releases.
	LatestFormat = HistoryFormat

	// Format is the latest format of release 0.3. It keeps its value, so that recompiling an application
	// that proposes it does not end that application's option to roll back.
	//
	// Deprecated: use [LatestFormat], or the name of a specific format.
	Format = RenewFormat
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
	case n > LatestFormat && n < maxPlausible:
		return 0, newerFormat("log entry", byte(n), LatestFormat, ErrBadCommand)
	case n <= FirstFormat || n > LatestFormat:
		return 0, fmt.Errorf("its format is %d; it must be %d to %d", n, FirstFormat+1, LatestFormat)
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
