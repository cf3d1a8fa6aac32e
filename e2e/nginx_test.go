//go:build cli

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// nginxProgram is where Debian installs nginx.
const nginxProgram = "/usr/sbin/nginx"

// deployDir contains watchcast-reload-nginx. It is resolved before any test changes the directory.
var deployDir, _ = filepath.Abs("../deploy")

// nginxConfig returns the main configuration of an nginx that writes only to its own directory.
func nginxConfig(http string) string {
	return "daemon off; pid nginx.pid; error_log error.log; error_log stderr notice; events {} http { access_log off; client_body_temp_path tmp; " +
		"proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp; " + http + " }"
}

func writeExecutable(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}

// startNginx changes to a new directory, and starts an nginx that includes conf.d/*.conf from
// there. It puts watchcast, the reload script, and an nginx command for this instance in PATH.
func startNginx(t *testing.T) *process {
	t.Helper()
	if _, err := os.Stat(nginxProgram); err != nil {
		t.Fatalf("%v; install Debian's package nginx", err)
	}
	dir := t.TempDir()
	t.Chdir(dir)
	writeExecutable(t, "nginx.conf", nginxConfig("include conf.d/*.conf;"))
	writeExecutable(t, "bin/nginx", "#!/bin/sh\nexec "+nginxProgram+" -p "+dir+" -c nginx.conf \"$@\"\n")
	t.Setenv("PATH", filepath.Join(dir, "bin")+":"+bin+":"+deployDir+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", dir)
	server := start(t, "nginx")
	server.waitFor("start worker process")
	t.Cleanup(func() { server.stop() }) // SIGKILL would leave its workers running
	return server
}

// TestNginx runs the sessions in the nginx recipe.
func TestNginx(t *testing.T) {
	_, recipe, _ := strings.Cut(readPage(t, "docs/guide/recipes.md"), "## Reload nginx\n")
	recipe, _, _ = strings.Cut(recipe, "\n## ")
	site := freeport.Address(t)
	startNginx(t)
	t.Setenv("WATCHCAST_NATS", "127.0.0.1:0")
	t.Setenv("WATCHCAST_HTTP", "127.0.0.1:0")

	typed := 0
	var syncer *process
	moved := strings.NewReplacer("/etc/nginx/conf.d/", "conf.d/", "localhost:8081", site, "listen 8081", "listen "+site)
	for _, s := range session.FindAllStringSubmatch(moved.Replace(recipe), -1) {
		for _, step := range prompt.Split(s[1], -1)[1:] {
			switch command, printed := cutCommand(step); {
			case command == "watchcast node":
				t.Setenv("NATS_URL", start(t, "bash", "-c", "exec "+command).waitFor(`NATS\s+(nats://\S+)`)[1])
			case strings.HasPrefix(command, "watchcast sync"):
				syncer = start(t, "bash", "-c", "exec "+command)
				syncer.waitFor("no key matches")
			case strings.HasPrefix(command, "curl"):
				eventually(t, command+" prints "+printed, func() bool { // a person types more slowly than nginx reloads
					out, err := proctest.StandardOutput(exec.Command("bash", "-c", command))
					return err == nil && string(out) == printed
				})
			default:
				p := start(t, "bash", "-c", "exec "+command)
				if p.exit() != 0 {
					t.Fatalf("%s: %s", command, p.output())
				}
				p.waitFor(wanted(printed))
				if strings.Contains(command, "retrun") {
					syncer.waitFor(`rejected revision .* nginx\.hello\.conf`)
				}
			}
			typed++
		}
	}
	if typed != 8 {
		t.Errorf("typed %d commands; want the eight of the recipe", typed)
	}
	syncer.waitFor("match the keys again")
}

// TestReloadScript: the script succeeds only once nginx serves the new configuration.
func TestReloadScript(t *testing.T) {
	t.Run("system tools", func(t *testing.T) { testReloadScript(t, startNginx(t)) })
	t.Run("BusyBox", func(t *testing.T) {
		server := startNginx(t)
		// The wrapper keeps only the first directory of PATH, which contains nginx.
		writeExecutable(t, "bin/watchcast-reload-nginx", fmt.Sprintf("#!/bin/sh\nPATH=${PATH%%%%:*}:%s exec sh %s/watchcast-reload-nginx \"$@\"\n",
			busyBoxTools(t), deployDir))
		testReloadScript(t, server)
	})
}

func testReloadScript(t *testing.T, server *process) {
	site := freeport.Address(t)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	configure := func(body, more string) {
		writeExecutable(t, "conf.d/a.conf", fmt.Sprintf("server { listen %s; return 200 %s; %s }", site, body, more))
	}
	wantServed := func(want string) {
		t.Helper()
		if got, err := proctest.StandardOutput(exec.Command("curl", "-s", site)); string(got) != want {
			t.Fatalf("response = %q, %v; want %q", got, err, want)
		}
	}
	for _, body := range []string{"first", "second"} {
		configure(body, "")
		wantExit(t, "watchcast-reload-nginx", 0, "")
		wantServed(body)
	}

	configure("third", "typo;")
	wantExit(t, "watchcast-reload-nginx", 1, `unknown directive "typo"`)
	configure("third", "listen "+taken.Addr().String()+";")
	wantExit(t, "watchcast-reload-nginx", 1, "nginx keeps its old configuration: bind() to "+taken.Addr().String())
	wantServed("second")

	// The options of nginx are passed on, and relative paths do not depend on the working
	// directory.
	configure("fourth", "")
	wantExit(t, fmt.Sprintf(`cd conf.d && PATH=%s:$PATH watchcast-reload-nginx -p "$OLDPWD" -c nginx.conf`, filepath.Dir(nginxProgram)), 0, "")
	wantServed("fourth")

	server.Signal(syscall.SIGSTOP)
	wantExit(t, "NGINX_RELOAD_TIMEOUT=1 watchcast-reload-nginx", 1, "has not replaced its workers within 1 s")
	server.Signal(syscall.SIGCONT)
	wantExit(t, "NGINX_RELOAD_TIMEOUT=1m watchcast-reload-nginx", 1, "set it to a number of seconds")
	wantExit(t, "rm nginx.pid; watchcast-reload-nginx", 1, "nginx is not running")
}
