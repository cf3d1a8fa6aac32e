package server

import (
	"errors"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// limitMemory sets Go's memory limit to 90% of the cgroup's, unless GOMEMLIMIT is set. Without it
// the heap grows to twice the live data, and the kernel kills a node whose data would fit. It
// returns the limit that it has set, or 0 if there is none or the operator has chosen it.
//
// The limit applies to the whole process, so the commands set it and package node does not.
func limitMemory(log *slog.Logger, cgroup memlimit.Provider) (limit int64) {
	limit, err := memlimit.Set(memlimit.WithProvider(cgroup))
	if err != nil && !errors.Is(err, memlimit.ErrNoCgroup) && !errors.Is(err, memlimit.ErrCgroupsNotSupported) {
		log.Warn("cannot derive Go's memory limit from the cgroup; set GOMEMLIMIT", "error", err)
	}
	if err != nil || os.Getenv("GOMEMLIMIT") != "" || os.Getenv("AUTOMEMLIMIT") != "" || limit == math.MaxInt64 {
		return 0
	}
	return limit
}

// binaryRoom is what the cgroup holds beyond Go's memory limit: about 27 MiB of the binary, and a
// burst's overshoot.
const binaryRoom = 40 << 20

// leaveRoomForBinary lowers Go's memory limit, so that garbage does not evict the node's own code.
// After each collection, it raises the limit again as far as the live data needs, or a node that
// just fits would collect continuously. Call it after the node has started, because the node's own
// limits follow the full one.
func leaveRoomForBinary(limit int64) {
	used := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}, {Name: "/gc/scan/total:bytes"}}
	metrics.Read(used)
	live, scanned := used[0].Value.Uint64()+used[1].Value.Uint64(), used[2].Value.Uint64()
	if next := loweredLimit(limit, int64(live), int64(scanned)); next != debug.SetMemoryLimit(-1) {
		debug.SetMemoryLimit(next) // stops the world, so it is skipped in most calls
	}
	runtime.AddCleanup(new(*byte), leaveRoomForBinary, limit) // runs after the next collection
}

// loweredLimit returns the limit for that many live bytes. A collection costs in proportion to the
// bytes that it scans, which exclude values, so the limit leaves room for twice as much garbage,
// and 20 MiB for the runtime.
func loweredLimit(limit, live, scanned int64) int64 {
	return min(max(limit-binaryRoom, live+2*scanned+20<<20), limit)
}
