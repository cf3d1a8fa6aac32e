package server

import (
	"errors"
	"log/slog"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// limitMemory sets Go's memory limit to 90% of the cgroup's, unless GOMEMLIMIT is set. Without it the
// heap grows to twice the live data, and the kernel kills a node whose data would fit.
//
// The limit applies to the whole process, so the commands set it and package node does not.
func limitMemory(log *slog.Logger, cgroup memlimit.Provider) {
	_, err := memlimit.Set(memlimit.WithProvider(cgroup))
	if err != nil && !errors.Is(err, memlimit.ErrNoCgroup) && !errors.Is(err, memlimit.ErrCgroupsNotSupported) {
		log.Warn("cannot derive Go's memory limit from the cgroup; set GOMEMLIMIT", "error", err)
	}
}
