//go:build unix && !linux

package child

// refresh finds no new groups without Linux's /proc, so a job consists of the command's process
// group.
func (t *tree) refresh() {
	if !t.commandGroupExists() {
		clear(t.Groups)
	}
}

func startTime(int) uint64 { return 0 }
