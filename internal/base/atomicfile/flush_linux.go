package atomicfile

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// minShared is the number of files from which one sync of the file system can replace theirs.
	minShared = 64
	// bytesPerSync is how much a disk writes in about the time of one fsync.
	bytesPerSync = 64 << 10
)

// canSyncTogether reports whether [syncFileSystem] is as safe as an fsync for each of n new files in
// dir, and probably faster. It also waits for the data of other programs, so there must be little
// of that.
func canSyncTogether(dir *os.File, n int) bool {
	return n >= minShared && isSyncfsReliable(dir) && hasFewerUnwritten(int64(n)*bytesPerSync)
}

// isSyncfsReliable excludes FUSE and network file systems, for which syncfs may do nothing, and
// kernels before 5.8, where it hides write errors. Overlayfs hid them until 5.11.
func isSyncfsReliable(dir *os.File) bool {
	var (
		stat         unix.Statfs_t
		system       unix.Utsname
		major, minor int
	)
	if unix.Fstatfs(int(dir.Fd()), &stat) != nil || unix.Uname(&system) != nil {
		return false
	}
	fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor) // an unknown version counts as old
	switch uint32(stat.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC:
		return major > 5 || major == 5 && minor >= 11
	}
	return false
}

// memoryInfo is a variable so that tests can replace it.
var memoryInfo = "/proc/meminfo"

// hasFewerUnwritten reports whether the host is known to have fewer bytes that wait for a disk.
func hasFewerUnwritten(limit int64) bool {
	data, _ := os.ReadFile(memoryInfo) // on failure the fields are missing
	for _, field := range []string{"\nDirty:", "\nWriteback:"} {
		_, rest, _ := strings.Cut(string(data), field)
		var kiB int64
		if _, err := fmt.Sscan(rest, &kiB); err != nil {
			return false
		}
		limit -= kiB << 10
	}
	return limit > 0
}

// syncFileSystem writes everything in the file system of dir to its disk. It also reports the
// write errors of other programs.
var syncFileSystem = func(dir *os.File) error {
	if err := unix.Syncfs(int(dir.Fd())); err != nil {
		return err
	}
	return dir.Sync() // ext4 without a journal writes some metadata after it has flushed the disk's cache
}
