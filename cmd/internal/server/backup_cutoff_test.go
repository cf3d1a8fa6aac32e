package server

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node/nodetest"
)

// tap is a proxy for a node that forwards only a limited number of bytes of the response.
type tap struct {
	addr  string
	full  chan struct{} // closed when it has forwarded that many
	mu    sync.Mutex
	conns []net.Conn
}

func newTap(t *testing.T, to string, pass int64) *tap {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &tap{addr: l.Addr().String(), full: make(chan struct{})}
	var wg sync.WaitGroup
	wg.Go(func() {
		in, err := l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("tcp", to)
		if err != nil {
			in.Close()
			return
		}
		p.mu.Lock()
		p.conns = []net.Conn{in, out}
		p.mu.Unlock()
		wg.Go(func() { io.Copy(out, in) })
		io.CopyN(in, out, pass)
		close(p.full)
	})
	t.Cleanup(func() {
		l.Close()
		p.cut()
		wg.Wait()
	})
	return p
}

func (p *tap) cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
}

// TestBackupCutOff: if the connection breaks or the command ends early, there is no file with the
// backup's name. Only a killed command leaves a file, whose name ends in .part.
func TestBackupCutOff(t *testing.T) {
	t.Parallel()
	n := startProcess(t, nil, nodeArgs(t.TempDir())...)
	conn := dial(t, n.url())
	n.ready()
	for i := range 8 {
		putKey(t, conn, fmt.Sprint(i), strings.Repeat("v", 1<<20-8<<10))
	}
	addr := n.httpAddr()
	const half = 4 << 20
	begin := func(t *testing.T) (p *process, via *tap, dir string) {
		dir = t.TempDir()
		via = newTap(t, addr, half)
		p = startProcess(t, nil, "backup", filepath.Join(dir, "out"), "--http", via.addr)
		select {
		case <-via.full:
		case <-bounded(t).Done():
			t.Fatal("the backup makes no progress")
		}
		if !poll(limit, func() bool { // forwarded bytes may still be in a socket's buffer
			files, err := os.ReadDir(dir)
			return err == nil && len(files) > 0
		}) {
			t.Fatal("the backup writes nothing")
		}
		return p, via, dir
	}
	t.Run("connection", func(t *testing.T) {
		p, via, dir := begin(t)
		via.cut()
		if code, said := p.exit(), p.stderr.String(); code != cli.Failed || !regexp.MustCompile(`^node backup: the backup broke off after \d+ bytes: .*\n$`).MatchString(said) {
			t.Errorf("exit code %d, said %q", code, said)
		}
		only(t, dir)
	})
	t.Run("stopped", func(t *testing.T) {
		p, _, dir := begin(t)
		p.signal(syscall.SIGTERM)
		if code, said := p.exit(), p.stderr.String(); code != cli.Failed || said != "node backup: interrupted; nothing was written\n" {
			t.Errorf("exit code %d, said %q", code, said)
		}
		only(t, dir)
	})
	t.Run("killed", func(t *testing.T) {
		p, _, dir := begin(t)
		p.kill()
		left, err := os.ReadDir(dir)
		if err != nil || len(left) != 1 || !regexp.MustCompile(`^\.out\.\d+\.part$`).MatchString(left[0].Name()) {
			t.Errorf("files left: %v, %v; want one .part", left, err)
		}
		if code, _, wrong := ended(t, "backup", filepath.Join(dir, "out"), "--http", addr); code != cli.OK {
			t.Errorf("a backup after it: exit code %d, said %q", code, wrong)
		}
	})
}

// TestSlowBackup: a backup may take longer than stallWait in all, if some bytes arrive in each such time.
func TestSlowBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stalled := false
		body := &alarmReader{strings.NewReader("abc"), time.AfterFunc(stallWait, func() { stalled = true })}
		for range 3 {
			time.Sleep(stallWait - 1)
			if _, err := body.Read(make([]byte, 1)); err != nil || stalled {
				t.Fatalf("stalled: %v, %v", stalled, err)
			}
		}
		time.Sleep(stallWait)
		synctest.Wait()
		if !stalled {
			t.Error("it waits for bytes without a limit")
		}
	})
}

// TestRestoreAsksFirst: a node that refuses a restore, because it does not lead, gets no byte of the backup, which may have
// gigabytes.
func TestRestoreAsksFirst(t *testing.T) {
	t.Parallel()
	n, file := nodetest.Start(t), filepath.Join(t.TempDir(), "state.backup")
	if _, _, err := (&backupFlags{File: file, httpFlags: httpFlags{HTTP: n.HTTPURL()}}).run(t.Context()); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	sent := make(chan int64, 1)
	go func() {
		defer close(sent)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		in := bufio.NewReader(conn)
		if _, err := http.ReadRequest(in); err == nil {
			fmt.Fprint(conn, "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 10\r\n\r\nnot leader")
			n, _ := io.Copy(io.Discard, in) // until the command closes the connection
			sent <- n
		}
	}()
	_, err = (&restoreFlags{File: file, httpFlags: httpFlags{HTTP: l.Addr().String()}}).run(t.Context())
	if n, ok := <-sent; err == nil || !strings.Contains(err.Error(), "refuses: not leader") || n > 0 || !ok {
		t.Errorf("%d bytes of the backup were sent, and the error is %v", n, err)
	}
}
