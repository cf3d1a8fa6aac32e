package runtime

import _ "unsafe" // for go:linkname

var (
	simSeed  [32]byte
	simJumps uint64 // how often every goroutine has been blocked
)

func simJump(to int64) {
	faketime = max(faketime, to)
	simJumps++
}

// SimRead fills b from the seeded generator.
func SimRead(b []byte) error {
	for i := range b {
		b[i] = byte(rand())
	}
	return nil
}

// simProcess is a group of goroutines. Package kernel documents its methods.
type simProcess struct {
	owner      any
	wakeups    int
	frozenFrom uint64 // a value of simJumps, or 0
	held       gQueue
}

//go:linkname simNewGroup
var simNewGroup = func(owner any) any { return &simProcess{owner: owner} }

//go:linkname simOwner
var simOwner = func() any { return getg().sim.owner }

func (p *simProcess) Enter() { getg().sim = p }

func (p *simProcess) Freeze() {
	if p.frozenFrom == 0 {
		p.frozenFrom = simJumps + 1
	}
}

func (p *simProcess) Frozen() bool { return p.frozenFrom != 0 }

func (p *simProcess) Thaw() {
	p.frozenFrom = 0
	lock(&sched.lock)
	globrunqputbatch(&p.held)
	unlock(&sched.lock)
}

func (p *simProcess) Wakeups() int { return p.wakeups }

func (p *simProcess) Goroutines() (n int) {
	forEachG(func(gp *g) {
		if gp.sim == p {
			n++
		}
	})
	return n
}

// holds takes a goroutine that is about to run, if the process is frozen.
func (p *simProcess) holds(gp *g) bool {
	if p.frozenFrom == 0 || simJumps < p.frozenFrom {
		p.wakeups++
		return false
	}
	p.held.pushBack(gp)
	return true
}
