package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// The paths are those of Debian's packages redis-server and libnginx-mod-nchan.
const (
	redisServer = "/usr/bin/redis-server"
	nchanModule = "/usr/lib/nginx/modules/ngx_nchan_module.so"
	nchanConfig = `load_module ` + nchanModule + `;
daemon off; pid nginx.pid; worker_processes auto; worker_rlimit_nofile 9000;
events { worker_connections 9000; }
http {
  access_log off; keepalive_requests 1000000;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  server {
    listen %s reuseport backlog=4096;
    location /pub { nchan_publisher; nchan_channel_id $arg_id; nchan_message_buffer_length 1024; }
    location /v1/watch { nchan_subscriber eventsource; nchan_channel_id $arg_match; }
  }
}`
)

const confirmedPublish = "PUB watch.%[1]s %[4]d\r\n%[2]s\r\nPING"

var (
	confirmedNATS = pipelined(bareNATS.name, bareNATS.servers, confirmedPublish, "PONG")

	floor, secureFloor = floors(false), floors(true)

	redis = pipelined("Redis", installed(func(dir, address string) ([]string, error) {
		host, port, err := net.SplitHostPort(address)
		return []string{redisServer, "--bind", host, "--port", port, "--dir", dir, "--save", ""}, err
	}), "*3\r\n$7\r\nPUBLISH\r\n$%[3]d\r\n%[1]s\r\n$%[4]d\r\n%[2]s", ":")

	nchan = pipelined("nchan", installed(func(dir, address string) ([]string, error) {
		config := filepath.Join(dir, "nginx.conf")
		return []string{"/usr/sbin/nginx", "-p", dir, "-e", "stderr", "-c", config}, os.WriteFile(config, fmt.Appendf(nil, nchanConfig, address), 0o600)
	}), "POST /pub?id=%[1]s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %[4]d\r\n\r\n%[2]s", "HTTP/1.1 20")
)

// floors returns a store of [floorServer] processes, of which the first passes each change on to the
// others. If secure is set, subscribers use TLS.
func floors(secure bool) *store {
	s := pipelined("floor", func(dir string, n int) (members []*member, err error) {
		var files string
		if secure {
			ca, err := authority()
			if err != nil {
				return nil, err
			}
			files = filepath.Join(dir, "tls")
			if err := ca.WriteNode(files, "all", "127.0.0.1"); err != nil {
				return nil, err
			}
		}
		addresses, err := freeAddresses(n)
		for i := range addresses {
			members = append(members, serverMember(memberID(i), "tcp://"+addresses[i], "", "floor", func() []string {
				if i == 0 {
					return append([]string{files}, addresses...)
				}
				return []string{files, addresses[i]}
			}))
		}
		return members, err
	}, confirmedPublish, "PONG")
	s.leader = func(context.Context, []*member) (string, error) { return memberID(0), nil }
	return s
}

// installed returns the layout of a single server that is installed on the host.
func installed(command func(dir, address string) ([]string, error)) layout {
	return func(dir string, _ int) ([]*member, error) {
		address, err := findAddress(0)
		if err != nil {
			return nil, err
		}
		args, err := command(dir, address)
		return []*member{{id: memberID(0), url: "tcp://" + address, forks: true, command: func() *exec.Cmd {
			c := withTimerSlack(args[0], args[1:]...)
			c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
			return c
		}}}, err
	}
}

// serverUsage is what servers and their children have used. Unlike [totals], it counts nanoseconds
// instead of ticks.
type serverUsage struct {
	cpu    time.Duration
	memory float64 // in bytes, with shared pages counted once
	peak   float64 // the sum of each process's highest resident memory, in bytes
}

func usageOf(members []*member) (u serverUsage, err error) {
	all, err := procfs.AllProcs()
	for _, p := range all {
		stat, err := p.Stat()
		if err != nil || !slices.ContainsFunc(members, func(m *member) bool { return m.running.Process.Pid == p.PID || m.running.Process.Pid == stat.PPID }) {
			continue
		}
		var t unix.Timespec
		pages, pagesErr := p.ProcSMapsRollup()
		status, err := p.NewStatus()
		if err := cmp.Or(pagesErr, err, unix.ClockGettime(int32(^p.PID<<3|2), &t)); err != nil { // the ID of clock_getcpuclockid(3)
			return u, err
		}
		u.cpu += time.Duration(t.Nano())
		u.memory += float64(pages.Pss)
		u.peak += float64(status.VmHWM)
	}
	return u, err
}

// pipelined returns a store whose clients only put, without waiting for the replies to earlier
// puts. request is the format of a put, given the key, the value and their lengths. Exactly one
// line of a successful reply contains ack.
func pipelined(name string, servers layout, request, ack string) *store {
	return &store{name: name, servers: servers, dial: func(ctx context.Context, url string) (client, error) {
		c := &pipeline{request: request, ack: ack}
		_, address, _ := strings.Cut(url, "://")
		return c, untilDone(ctx, putTimeout, func(ctx context.Context) error { // the server may still be starting
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err != nil {
				return err
			}
			c.Conn = textproto.NewConn(conn)
			return conn.SetDeadline(time.Now().Add(trialTimeout))
		})
	}}
}

type pipeline struct {
	*textproto.Conn
	request, ack string
}

func (c *pipeline) put(_ context.Context, key string, value []byte) error {
	id, err := c.Cmd(c.request, key, value, len(key), len(value))
	if err != nil {
		return err
	}
	c.StartResponse(id)
	defer c.EndResponse(id)
	for {
		if line, err := c.ReadLine(); err != nil || strings.Contains(line, c.ack) {
			return err
		}
	}
}

func (c *pipeline) watch(context.Context, string, func([]byte)) error { return errors.ErrUnsupported }
func (c *pipeline) close()                                            { c.Close() }
