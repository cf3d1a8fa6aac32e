package access_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/http/kvapi"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// routeRows lists every route of HTTP, AdminHandler and the Raft port. True means that the first
// two serve it without a login, which is only acceptable if it reveals and changes nothing.
var routeRows = map[string]bool{
	"GET /healthz": true,
	"GET /readyz":  true,

	"GET /{$}":             false,
	"GET /ui/":             false,
	"GET /metrics":         false,
	"GET /v1/openapi.yaml": false,
	"GET /v1/status":       false,
	"GET /v1/watchers":     false,
	"GET /v1/clients":      false,
	"GET /v1/compare":      false,
	"GET /v1/backup":       false,
	"PUT /v1/backup":       false,

	"GET /debug/pprof/":        false,
	"GET /debug/pprof/profile": false,
	"GET /debug/pprof/trace":   false,
	"GET /debug/pprof/symbol":  false,
	"POST /debug/pprof/symbol": false,

	"GET /v1/members":               false,
	"POST /v1/members":              false,
	"POST /v1/members/lead":         false,
	"POST /v1/members/{id}/lead":    false,
	"POST /v1/members/{id}/promote": false,
	"POST /v1/members/{id}/demote":  false,
	"DELETE /v1/members/{id}":       false,

	"GET /v1/kv":        false,
	"HEAD /v1/kv":       false,
	"GET /v1/kv/":       false,
	"HEAD /v1/kv/":      false,
	"PUT /v1/kv/":       false,
	"DELETE /v1/kv/":    false,
	"POST /v1/batch":    false,
	"GET /v1/clock":     false,
	"GET /v1/tree":      false,
	"HEAD /v1/tree":     false,
	"GET /v1/usage":     false,
	"GET /v1/watch":     false,
	"HEAD /v1/watch":    false,
	"GET /v1/rights":    false,
	"GET /v1/history":   false,
	"GET /v1/history/":  false,
	"HEAD /v1/history/": false,
	"GET /v1/retention": false,
	"PUT /v1/retention": false,

	// Only on the Raft port.
	"GET /v1/identity":    false,
	"GET /v1/definitions": false,
	"POST /v1/meet":       false,
	"GET /v1/health":      false,
	"GET /v1/digest":      false,
	"GET /v1/census":      false,
}

// TestEveryDoorNeedsALogin finds the listeners and routes of a node with users, and tries each
// without a login. It is not parallel, because it looks at all sockets of the process.
func TestEveryDoorNeedsALogin(t *testing.T) {
	websocket := freeport.Address(t)
	c := clustertest.Single(t)
	c.NATS, c.HTTP, c.Raft, c.Routes = freeport.Address(t), freeport.Address(t), freeport.Address(t), freeport.Address(t)
	c.ClusterSecret, c.HTTPPprof = "the secret of this test", true
	c.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser+fmt.Sprintf("websocket { listen: %q }", websocket))
	var muxes []*http.ServeMux
	clustertest.Tuning(&c).SeeMux = func(mux *http.ServeMux) { muxes = append(muxes, mux) }
	before := listeners(t)
	n := clustertest.StartReady(t, c)
	revision := clustertest.Put(t, n, "a", "private")

	routes := registered(muxes)
	if !slices.Contains(routes, "GET /metrics") || !slices.Contains(routes, "GET /debug/pprof/") || !slices.Contains(routes, "POST /v1/meet") {
		t.Errorf("some routes were not found: %v", routes)
	}
	for _, route := range routes {
		if _, listed := routeRows[route]; !listed && !strings.HasPrefix(route, "GET /ui/") { // the web UI's files share a row
			t.Errorf("the route %s has no row", route)
		}
	}
	routes = slices.AppendSeq(routes, maps.Keys(routeRows))

	rows := map[string]func(*testing.T){
		c.NATS:    func(t *testing.T) { wantNoLogin(t, exchange(t, c.NATS, anonymousNATS)) },
		websocket: func(t *testing.T) { wantNoLogin(t, exchangeFrame(t, websocket, anonymousNATS)) },
		c.HTTP:    func(t *testing.T) { wantOnlyHealth(t, n.HTTPURL(), routes) },
		c.Raft:    func(t *testing.T) { wantNoPeer(t, n, c.Raft, routes) },
		c.Routes: func(t *testing.T) {
			if got := exchange(t, c.Routes, `CONNECT {"name":"n9"}`+"\r\nRS+ $G >\r\nPING\r\n"); !strings.Contains(got, "-ERR") || strings.Contains(got, "PONG") {
				t.Errorf("a route without the secret got %q", got)
			}
		},
	}
	found := slices.DeleteFunc(listeners(t), func(address string) bool { return slices.Contains(before, address) })
	if want := slices.Sorted(maps.Keys(rows)); !slices.Equal(found, want) {
		t.Errorf("the node listens on %v, but there are rows for %v", found, want)
	}
	for address, try := range rows {
		t.Run(address, try)
	}
	t.Run("AdminHandler", func(t *testing.T) {
		admin := httptest.NewServer(n.AdminHandler())
		defer admin.Close()
		wantOnlyHealth(t, admin.URL, routes)
	})
	clustertest.WantValue(t, n, "a", "private", revision)
}

// listeners returns the sorted addresses of the sockets on which this process accepts connections
// or datagrams.
func listeners(t *testing.T) (addresses []string) {
	t.Helper()
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		fd, _ := strconv.Atoi(file.Name())
		own, err := syscall.Getsockname(fd)
		accepts, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_ACCEPTCONN)
		kind, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE)
		if _, unconnected := syscall.Getpeername(fd); err != nil || accepts == 0 && (kind != syscall.SOCK_DGRAM || unconnected == nil) {
			continue
		}
		address := fmt.Sprintf("%+v", own)
		if a, ok := own.(*syscall.SockaddrInet4); ok {
			address = (&net.TCPAddr{IP: a.Addr[:], Port: a.Port}).String()
		}
		addresses = append(addresses, address)
	}
	slices.Sort(addresses)
	return addresses
}

// registered returns the routes for keys, and the patterns of muxes, which only reflection reveals.
func registered(muxes []*http.ServeMux) (routes []string) {
	for _, route := range kvapi.Routes {
		routes = append(routes, route.Method+" "+route.Path)
	}
	add := func(patterns reflect.Value) {
		for _, pattern := range patterns.Seq2() {
			routes = append(routes, pattern.Elem().FieldByName("str").String())
		}
	}
	for _, mux := range muxes {
		index := reflect.ValueOf(mux).Elem().FieldByName("index")
		add(index.FieldByName("multis"))
		for _, patterns := range index.FieldByName("segments").Seq2() {
			add(patterns)
		}
	}
	slices.Sort(routes)
	return slices.Compact(routes)
}

var wildcard = regexp.MustCompile(`\{\w+\}`)

// requestFor returns a method and a path that match a route.
func requestFor(route string) (method, path string) {
	if strings.HasSuffix(route, "/") {
		route += "a"
	}
	method, path, _ = strings.Cut(wildcard.ReplaceAllString(strings.TrimSuffix(route, "{$}"), "a"), " ")
	return method, path
}

func wantOnlyHealth(t *testing.T, url string, routes []string) {
	for _, route := range routes {
		method, path := requestFor(route)
		got := clustertest.Do(t, method, url+path, "")
		if open := routeRows[route]; open && got.Body != "ok\n" || !open && got.Code != http.StatusUnauthorized {
			t.Errorf("%s without a login: %d %.200s", route, got.Code, got.Body)
		}
	}
}

func wantNoPeer(t *testing.T, n *node.Node, address string, routes []string) {
	for _, route := range routes {
		method, path := requestFor(route)
		got := clustertest.Do(t, method, "http://"+address+path, "")
		if got.Code != http.StatusBadRequest || method != http.MethodHead && !strings.Contains(got.Body, "cluster secret") {
			t.Errorf("%s without the secret: %d %.200s", route, got.Code, got.Body)
		}
	}
	const hello = `{"node":"n9","directory":"d"}`
	got := exchange(t, address, string(binary.BigEndian.AppendUint16([]byte(transport.HandshakeMagic), uint16(len(hello))))+hello)
	if !strings.Contains(got, `"refused":"secret"`) || strings.Contains(got, n.Status().Cluster) {
		t.Errorf("Raft's handshake without the secret got %q", got)
	}
}

const anonymousNATS = "CONNECT {}\r\nSUB > 1\r\nPUB kv.put.a r 1\r\nx\r\nPING\r\n"

func wantNoLogin(t *testing.T, got string) {
	if !strings.Contains(got, "Authorization Violation") || strings.Contains(got, "PONG") {
		t.Errorf("a NATS client without a login got %q", got)
	}
}

// exchangeFrame is exchange for one WebSocket frame of up to 125 bytes. nats.go would not do,
// because it may report a failed write instead of the rejection.
func exchangeFrame(t *testing.T, address, payload string) string {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(wait.Timeout))
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n")
	in := bufio.NewReader(conn)
	if _, err := http.ReadResponse(in, nil); err != nil {
		t.Fatal(err)
	}
	const finalBinary, masked = 0x82, 0x80
	conn.Write(append([]byte{finalBinary, masked | byte(len(payload)), 0, 0, 0, 0}, payload...))
	response, _ := io.ReadAll(in) // the caller checks what has arrived
	return string(response)
}
