package kernel

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	pageSize, sectorSize = 4096, 512
	writebackPeriod      = 30 * time.Second // Linux writes everything back by then
)

// SyncTime is the least time that a sync takes. Up to as much again is added at random.
var SyncTime = time.Millisecond

// Disk remembers what a power cut would leave of one directory. The real files stand for the page
// cache.
//
// It promises only what POSIX does: a sync of a file stores its data and size, and a sync of a
// directory stores its names. That is stricter than ext4. However, a write during a sync counts as
// synced, and nothing that was synced is ever corrupted.
//
// Inode numbers and real paths differ between runs, so they must stay out of maps and allocated
// strings.
type Disk struct {
	Full                    bool    // nothing can grow
	WriteErrors, ReadErrors float64 // the share of the calls that fail with EIO; syncs count as writes
	Errors                  int     // how many calls have failed

	dir       string
	vault     string // a directory with a hard link to each file
	links     int    // how many were ever created there
	inodes    []*inode
	observers []*func(path []byte)
}

// inode is a file or a directory. It keeps the real one alive, so that a deleted one can return,
// and no other gets its number.
type inode struct {
	number uint64

	// Of a directory.
	fd    int
	names []name // on disk

	// Of a file.
	link   string           // in the vault
	dirty  bool             // it has changed since its last sync
	size   int64            // on disk, while it is dirty
	pages  map[int64][]byte // on disk, by offset, if they have changed since; nil stands for zeros
	failed map[int64][]byte // likewise, but a failed sync has dropped the change
}

func (n *inode) isDir() bool { return n.link == "" }

type name struct {
	text  string
	inode *inode
}

// inKernel keeps the disk's own system calls from reaching the hooks.
var inKernel bool

func enterKernel() (leave func()) {
	inKernel = true
	return func() { inKernel = false }
}

// try is for the disk's own system calls, which fail only if the real file system does.
func try(err error) {
	if err != nil {
		panic(err)
	}
}

// Mount creates dir, and models it as the host's disk.
func (h *Host) Mount(dir string) {
	h.Disk = newDisk(dir)
	system.Go(func() {
		for ; ; time.Sleep(writebackPeriod) {
			if h.DiskDelay < time.Second {
				leave := enterKernel()
				h.Disk.writeBack()
				leave()
			}
		}
	})
}

func newDisk(dir string) *Disk {
	d := &Disk{dir: dir, vault: dir + "-vault"}
	try(cmp.Or(os.Mkdir(d.dir, 0o700), os.Mkdir(d.vault, 0o700)))
	return d
}

// OnSync calls observe at the start of each sync, with the file's real path, until undo is called.
// It must not block.
func (d *Disk) OnSync(observe func(path []byte)) (undo func()) {
	return install(&d.observers, &observe)
}

// Erase replaces the disk with an empty one.
func (d *Disk) Erase() {
	defer enterKernel()()
	try(cmp.Or(os.RemoveAll(d.dir), os.Mkdir(d.dir, 0o700)))
	d.writeBack()
}

// callersDisk returns the disk of the process that makes a system call, or nil.
func callersDisk() *Disk {
	if p, _ := groupOwner().(*Process); p != nil && !inKernel {
		return p.Host.Disk
	}
	return nil
}

// find returns the inode of a path, which is relative to a directory's descriptor.
func (d *Disk) find(at int, path string) *inode {
	var stat unix.Stat_t
	try(unix.Fstatat(at, path, &stat, 0))
	if n := d.known(stat.Ino); n != nil {
		return n
	}
	n := &inode{number: stat.Ino}
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		var err error
		n.fd, err = unix.Openat(at, path, unix.O_PATH, 0)
		try(err)
	} else {
		d.links++
		n.link, n.pages, n.failed = fmt.Sprint(d.vault, "/", d.links), make(map[int64][]byte), make(map[int64][]byte)
		try(unix.Linkat(at, path, unix.AT_FDCWD, n.link, unix.AT_SYMLINK_FOLLOW))
	}
	d.inodes = append(d.inodes, n)
	return n
}

func (d *Disk) known(number uint64) *inode {
	if i := slices.IndexFunc(d.inodes, func(n *inode) bool { return n.number == number }); i >= 0 {
		return d.inodes[i]
	}
	return nil
}

// list returns the names that a directory has in memory.
func (d *Disk) list(dir *inode) (names []name) {
	fd, err := unix.Openat(dir.fd, ".", unix.O_RDONLY, 0)
	if err != nil { // it was deleted
		return nil
	}
	f := os.NewFile(uintptr(fd), "")
	defer f.Close()
	texts, _ := f.Readdirnames(0)
	slices.Sort(texts)
	for _, text := range texts {
		names = append(names, name{text, d.find(dir.fd, text)})
	}
	return names
}

// writeBack stores everything, and forgets what was deleted.
func (d *Disk) writeBack() {
	var kept []*inode
	var store func(*inode)
	store = func(n *inode) {
		kept, n.dirty = append(kept, n), false
		clear(n.pages)
		if n.isDir() {
			n.names = d.list(n)
			for _, child := range n.names {
				store(child.inode)
			}
		}
	}
	store(d.find(unix.AT_FDCWD, d.dir))
	for _, n := range d.inodes {
		switch {
		case slices.Contains(kept, n):
		case n.isDir():
			try(unix.Close(n.fd))
		default:
			try(os.Remove(n.link))
		}
	}
	d.inodes = kept
}

func (d *Disk) fails(share float64) bool {
	if share == 0 || rand.Float64() >= share {
		return false
	}
	d.Errors++
	return true
}

// These values of at have a special meaning for changeFile. The overlay repeats them.
const (
	atPosition = -1 // a write at the descriptor's position
	truncate   = -2 // a truncation to length
	allocate   = -3 // an allocation up to length, or without a descriptor, a new directory
)

// changeFile is called before length bytes of a file change, and returns how many of them may.
func changeFile(fd int, at, length int64) (_ int64, err error) {
	if d := callersDisk(); d != nil {
		length, err = d.change(fd, at, length)
	}
	// The caller then creates a sparse file. In preallocated space, the result of SEEK_DATA would
	// depend on the real page cache.
	if err == nil && at == allocate && fd >= 0 {
		err = syscall.ENOTSUP
	}
	return length, err
}

func (d *Disk) change(fd int, at, length int64) (int64, error) {
	var stat syscall.Stat_t
	if fd >= 0 && (syscall.Fstat(fd, &stat) != nil || stat.Mode&syscall.S_IFMT != syscall.S_IFREG) {
		return length, nil
	}
	defer enterKernel()()
	from, to := at, at+length
	switch at {
	case atPosition:
		from, _ = syscall.Seek(fd, 0, io.SeekCurrent)
		to = from + length
	case truncate:
		from, to = length, stat.Size
	case allocate:
		from, to = length, length
	}
	switch room := (stat.Size + pageSize - 1) / pageSize * pageSize; {
	case d.fails(d.WriteErrors):
		return 0, syscall.EIO
	case !d.Full || to <= room || at == truncate:
	case from < room: // a short write
		to, length = room, room-from
	default:
		d.Errors++
		return 0, syscall.ENOSPC
	}
	if stat.Nlink > 0 {
		n := d.known(stat.Ino)
		if n == nil {
			n = d.find(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd))
		}
		n.save(fd, stat.Size, from, to)
	}
	return length, nil
}

// save remembers the pages between two offsets as they are on disk.
func (n *inode) save(fd int, size, from, to int64) {
	if !n.dirty {
		n.dirty, n.size = true, size
	}
	for at := from / pageSize * pageSize; at < to; at += pageSize {
		if _, saved := n.pages[at]; saved {
			continue
		}
		page, failed := n.failed[at]
		delete(n.failed, at)
		if !failed && at < n.size {
			page = make([]byte, pageSize)
			if _, err := syscall.Pread(fd, page, at); err != nil { // it is open only for writing
				f, err := os.Open(n.link)
				try(err)
				f.ReadAt(page, at)
				f.Close()
			}
		}
		n.pages[at] = page
	}
}

// readFile is called before each read.
func readFile() error {
	if d := callersDisk(); d != nil && d.fails(d.ReadErrors) {
		return syscall.EIO
	}
	return nil
}

// syncFile replaces fsync and fdatasync.
func syncFile(fd int) error {
	host := Self().Host
	if host.Disk != nil && len(host.Disk.observers) > 0 {
		n, _ := unix.Readlink(fmt.Sprint("/proc/self/fd/", fd), pathBuffer[:])
		for _, observe := range host.Disk.observers {
			(*observe)(pathBuffer[:n])
		}
	}
	time.Sleep(SyncTime + rand.N(SyncTime))
	for began := time.Now(); time.Since(began) < host.DiskDelay; { // the delay can be lifted in the meantime
		time.Sleep(50 * time.Millisecond)
	}
	if host.Disk == nil {
		return nil
	}
	return host.Disk.synced(fd)
}

var pathBuffer [4096]byte // a string would have the length of the real path

// synced completes a sync.
func (d *Disk) synced(fd int) error {
	defer enterKernel()()
	var stat, parent syscall.Stat_t
	try(cmp.Or(syscall.Fstat(fd, &stat), syscall.Stat(filepath.Dir(d.dir), &parent)))
	n, failed := d.known(stat.Ino), d.fails(d.WriteErrors)
	switch {
	case stat.Mode&syscall.S_IFMT == syscall.S_IFDIR:
		if !failed && stat.Ino != parent.Ino && stat.Nlink > 0 {
			n = d.find(fd, ".")
			n.names = d.list(n)
		}
	case n != nil:
		if failed && rand.N(2) == 0 { // as in Linux, the next sync succeeds without them
			maps.Copy(n.failed, n.pages)
		}
		n.dirty = false
		clear(n.pages)
	}
	if failed {
		return syscall.EIO
	}
	return nil
}

// DropCache reveals what failed syncs have lost. No process may be using the disk.
func (d *Disk) DropCache() {
	defer enterKernel()()
	for _, n := range d.inodes {
		n.revert(n.failed, pageSize, func() bool { return true })
	}
}

// revert puts back the pieces that are lost, and forgets the pages.
func (n *inode) revert(pages map[int64][]byte, piece int64, isLost func() bool) (lost int) {
	if len(pages) == 0 {
		return 0
	}
	f, err := os.OpenFile(n.link, os.O_WRONLY, 0)
	try(err)
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd)
	for _, at := range slices.Sorted(maps.Keys(pages)) {
		page := pages[at]
		if page == nil {
			page = make([]byte, pageSize)
		}
		for i := int64(0); i < pageSize && at+i < size; i += piece {
			if isLost() {
				lost++
				_, err := f.WriteAt(page[i:min(i+piece, size-at)], at+i)
				try(err)
			}
		}
	}
	clear(pages)
	return lost
}

// Cut loses all or a part of what was not synced, and describes that. No process may be using the
// disk.
func (d *Disk) Cut() string {
	d.DropCache()
	defer enterKernel()()
	share := []float64{1, 1, 0.5, 0.5, 0.1}[rand.N(5)]
	isLost := func() bool { return rand.Float64() < share }
	piece := []int64{pageSize, sectorSize}[rand.N(2)]
	var losses []string
	var rebuild func(n *inode, path string)
	rebuild = func(n *inode, path string) {
		to := filepath.Join(d.dir+"-next", path)
		if n.isDir() {
			try(os.Mkdir(to, 0o700))
			names := d.list(n)
			if !slices.Equal(names, n.names) && isLost() {
				names, losses = n.names, append(losses, "the names in "+path)
			}
			for _, child := range names {
				rebuild(child.inode, filepath.Join(path, child.text))
			}
			return
		}
		try(os.Link(n.link, to))
		info, err := os.Stat(to)
		try(err)
		if n.dirty && info.Size() != n.size && isLost() {
			try(os.Truncate(to, n.size))
			losses = append(losses, "the size of "+path)
		}
		if lost := n.revert(n.pages, piece, isLost); lost > 0 {
			losses = append(losses, fmt.Sprintf("%d times %d bytes of %s", lost, piece, path))
		}
	}
	rebuild(d.find(unix.AT_FDCWD, d.dir), ".")
	try(cmp.Or(os.RemoveAll(d.dir), os.Rename(d.dir+"-next", d.dir)))
	d.writeBack()
	return cmp.Or(strings.Join(losses, ", "), "nothing")
}
