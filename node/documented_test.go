package node

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

func TestDocumentedNumbers(t *testing.T) {
	protocol := documented.Open(t, "../docs/protocol.md")
	protocol.Says("by up to a second for each leader that crashed", tickPeriod, time.Second)
	running := documented.Open(t, "../docs/running.md")
	running.Says("`--max-log-bytes` (128 MiB)", DefaultMaxLogBytes, 128<<20)
	running.Says("128 entries at least", consensus.MinTrailing, 128)
	running.Says("up to 10 s longer than it takes to write", recordPatience, 10*time.Second)
	documented.Open(t, "../docs/own-nats.md").Says("allows values 4 KiB shorter", valueHeadroom, 4<<10)
	running.Says("The log has it every 5 s", startupReport, 5*time.Second)
	backup := documented.Open(t, "../docs/backup.md")
	backup.Says("half a minute and a quarter of a second for each MB", settleTime, 30*time.Second)
	backup.Says("half a minute and a quarter of a second for each MB", settleForMB, 250*time.Millisecond)
	backup.Says("also across restarts: 1 h", DefaultBackupEvery, time.Hour)
	backup.Says("how many to keep: 72", DefaultBackupKeep, 72)
	documented.Open(t, "../docs/cluster.md").Says("not within 30s", membership.JoinTime, 30*time.Second)
	running.Says("slower than 128 KiB/s", transport.PerByte, 2*time.Second/(256<<10))
}
