package main

import (
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

// resource is something that a node or an application uses. After a warm-up, it may grow by its
// slack, however much time passes. Only a counter may also grow at a steady rate.
type resource struct {
	name             string
	slack, perMinute int
	measure          func(*service) int
}

var resources = []resource{
	{name: "goroutines", slack: 100, measure: func(s *service) int { return s.process.Goroutines() }}, // a leader needs more
	{name: "sockets", slack: 40, measure: func(s *service) int { return s.process.Sockets() }},
	{name: "open files", slack: 8, measure: func(s *service) int { return len(kernel.OpenFiles(s.name)) }},
	// The log holds up to one and a half times --max-log-bytes; see "Disk" in docs/guide/sizing.md.
	{name: "MiB on disk", slack: 192, measure: func(s *service) int { return kernel.DiskUsage(s.name) >> 20 }},
	{name: "log lines", perMinute: 60, measure: func(s *service) int { return s.logLines }},
	{name: "thousand wake-ups", perMinute: 120, measure: func(s *service) int { return s.process.Wakeups() / 1000 }},
}

// The heap is shared, so it is checked as a whole, with this slack per node.
const (
	heapSlackInFault = 4 << 20
	heapSlackForever = 16 << 20 // the index of the log grows until a segment is deleted, which here takes over a day
)

// usage is a measurement of all resources.
type usage struct {
	time    time.Time
	heap    int
	amounts map[string][]int // by the name of the service, in the order of resources
}

func measureUsage() usage {
	for range 2 { // sync.Pool and cleanups need a second cycle
		runtime.GC()
		time.Sleep(time.Millisecond)
	}
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	u := usage{time: time.Now(), heap: int(memory.HeapAlloc), amounts: make(map[string][]int)}
	announce("heap: %d MiB", u.heap>>20)
	saveProfile("heap", fmt.Sprintf("heap-minute-%05.0f.prof", time.Since(began).Minutes()), 0)
	for _, m := range members {
		u.add(&m.service)
	}
	for _, a := range apps {
		u.add(&a.service)
	}
	return u
}

func (u usage) add(s *service) {
	if s.process == nil {
		return
	}
	var parts []string
	for _, r := range resources {
		amount := r.measure(s)
		u.amounts[s.name] = append(u.amounts[s.name], amount)
		parts = append(parts, fmt.Sprint(amount, " ", r.name))
	}
	announce("  %s: %s", s.name, strings.Join(parts, ", "))
}

func (u usage) checkGrowth(before usage, heapSlack int) {
	elapsed := u.time.Sub(before.time).Round(time.Second)
	for name, amounts := range u.amounts {
		for i, earlier := range before.amounts[name] {
			r := resources[i]
			if most := earlier + r.slack + r.perMinute*int(elapsed.Minutes()); amounts[i] > most {
				check(name, history.Bounded.Errorf("from %d to %d %s in %v; want at most %d", earlier, amounts[i], r.name, elapsed, most))
			}
		}
	}
	if most := before.heap + heapSlack*len(members); u.heap > most {
		check("the heap", history.Bounded.Errorf("from %d to %d MiB in %v; want at most %d", before.heap>>20, u.heap>>20, elapsed, most>>20))
	}
}

// endure lets the current faults last, and checks that they accumulate nothing once queues and
// timeouts have settled.
func endure(d time.Duration) {
	const warmUp = 5 * time.Minute
	if d < 2*warmUp {
		idle(d)
		return
	}
	idle(warmUp)
	before := measureUsage()
	idle(d - warmUp)
	measureUsage().checkGrowth(before, heapSlackInFault)
}

// warm is the usage once the ring and the table of deleted keys are full.
var warm usage

func checkShift(round int) {
	const warmUpShifts = 2
	if u := measureUsage(); round < warmUpShifts {
		warm = u
	} else {
		u.checkGrowth(warm, heapSlackForever)
	}
}
