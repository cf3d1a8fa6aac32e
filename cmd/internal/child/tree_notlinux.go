//go:build unix && !linux

package child

// discover finds nothing without Linux's /proc, so a job consists of the command's process group.
func (t *tree) discover() (running map[int]bool) { return nil }
