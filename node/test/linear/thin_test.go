package linear

import (
	"github.com/anishathalye/porcupine"
)

// thin returns a shorter history of one key that is linearizable if and only if ops is. The search
// takes less time with it. Two things make a search long.
//
// The first are writes with an unknown outcome, which can be placed anywhere. No two puts have the same
// value. So if the value was read, the put took effect before the first of these reads returned, with
// the revision that they returned.
//
// The second are many simultaneous reads. A value with its revision is current for one period, because
// revisions are not used twice. Each read of it shows that the period began before the read returned
// and ended after it started. So only the read that returned first and the one that started last are
// needed.
func thin(ops []porcupine.Operation) []porcupine.Operation {
	type change struct {
		value    string
		revision uint64
	}
	first, last := make(map[change]porcupine.Operation), make(map[change]porcupine.Operation)
	read := make(map[string]porcupine.Operation) // by value: the read that returned first
	for _, op := range ops {
		out := op.Output.(output)
		if op.Input.(input).operation != get || out.result != done {
			continue
		}
		c := change{out.value, out.revision}
		if f, ok := first[c]; !ok || op.Return < f.Return {
			first[c] = op
		}
		if l, ok := last[c]; !ok || op.Call > l.Call {
			last[c] = op
		}
		if r, ok := read[out.value]; !ok || op.Return < r.Return {
			read[out.value] = op
		}
	}
	var thinned []porcupine.Operation
	for _, op := range ops {
		in, out := op.Input.(input), op.Output.(output)
		switch {
		case in.operation == get && out.result == done:
			c := change{out.value, out.revision}
			if op != first[c] && op != last[c] {
				continue
			}
		case in.operation == put && out.result == unknown:
			// Otherwise the history is wrong, and the search will find that.
			if r, ok := read[in.value]; ok && r.Return >= op.Call {
				op.Output, op.Return = putOfRead(r), r.Return
			}
		}
		thinned = append(thinned, op)
	}
	return thinned
}

// putOfRead returns the response that a put would have had, from a read of its value.
func putOfRead(read porcupine.Operation) output {
	return output{result: done, revision: read.Output.(output).revision}
}
