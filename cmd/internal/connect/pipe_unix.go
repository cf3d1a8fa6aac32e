//go:build unix

package connect

import (
	"errors"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/internal/logging"
)

// ExitWithReader terminates the process when the reader of its output closes the pipe. Otherwise "watch | head
// -1" would run until the next change. The process dies of SIGPIPE, as if it had printed something. stop ends
// the monitoring.
func ExitWithReader(out io.Writer) (stop func()) {
	stop = func() {}
	file, ok := out.(*os.File)
	if !ok {
		return stop
	}
	if info, err := file.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return stop
	}
	r, w, err := os.Pipe()
	if err != nil {
		return stop // the next write will notice it
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		defer r.Close()
		// Poll reports a closed peer even if no events are requested.
		files := []unix.PollFd{{Fd: int32(file.Fd())}, {Fd: int32(r.Fd())}}
		for {
			_, err := unix.Poll(files, -1)
			if errors.Is(err, unix.EINTR) {
				continue
			}
			if err == nil && files[0].Revents != 0 && files[1].Revents == 0 {
				file.WriteString("\n") // causes SIGPIPE
			}
			return
		}
	})
	return func() {
		w.Close()
		wg.Wait()
	}
}

// WithoutSIGPIPE returns a writer to the same file that does not kill the process when the reader exits. Go
// dies of SIGPIPE only for writes to descriptors 1 and 2.
func WithoutSIGPIPE(w io.Writer) io.Writer {
	file, ok := w.(*os.File)
	if !ok {
		return w
	}
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return w
	}
	return os.NewFile(uintptr(fd), file.Name())
}

// UnlessClosed returns w, or nil if it is a pipe without a reader. A child process that wrote to it would die
// before finishing its work.
func UnlessClosed(w io.Writer) io.Writer {
	file, ok := logging.Unqueued(w).(*os.File)
	if !ok {
		return w
	}
	state := []unix.PollFd{{Fd: int32(file.Fd())}}
	if n, err := unix.Poll(state, 0); err == nil && n > 0 && state[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
		return nil
	}
	return w
}
