//go:build cli

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestNginx types the session of docs/recipes.md that configures nginx. An nginx of the test's own has its files in a directory
// instead of /etc/nginx.
func TestNginx(t *testing.T) {
	const program = "/usr/sbin/nginx"
	if _, err := os.Stat(program); err != nil {
		t.Fatalf("%v; install Debian's package nginx", err)
	}
	site, err := freeport.Find()
	if err != nil {
		t.Fatal(err)
	}
	page, dir := readPage(t, "docs/recipes.md"), t.TempDir()
	conf := filepath.Join(dir, "conf.d") + "/"
	for path, text := range map[string]string{
		"nginx.conf": "daemon off; pid nginx.pid; error_log stderr notice; events {} http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp; include conf.d/*.conf; }",
		"bin/nginx":  "#!/bin/sh\nexec " + program + " -p " + dir + " -c nginx.conf \"$@\"\n",
	} {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	t.Setenv("PATH", filepath.Join(dir, "bin")+":"+bin+":"+os.Getenv("PATH"))
	t.Setenv("WATCHCAST_NATS", "127.0.0.1:0")
	t.Setenv("WATCHCAST_HTTP", "127.0.0.1:0")
	t.Setenv("XDG_CONFIG_HOME", dir)
	server := start(t, "nginx")
	server.waitFor("start worker process")
	t.Cleanup(func() { // before it is killed, which would leave its workers
		if err := server.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
		server.exit()
	})

	typed := 0
	elsewhere := strings.NewReplacer("/etc/nginx/conf.d/", conf, "localhost:8081", site, "listen 8081", "listen "+site)
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		for _, step := range prompt.Split(s[1], -1)[1:] {
			command, printed := cutCommand(step)
			moved := elsewhere.Replace(command)
			switch {
			case command == "watchcast node":
				t.Setenv("NATS_URL", start(t, "bash", "-c", "exec "+moved).waitFor(`NATS\s+(nats://\S+)`)[1])
			case moved == command:
				continue // another session
			case strings.HasPrefix(command, "watchcast sync"):
				start(t, "bash", "-c", "exec "+moved).waitFor("no key matches")
			case strings.HasPrefix(command, "curl"):
				eventually(t, moved+" prints "+printed, func() bool { // a person types more slowly than nginx reloads
					out, err := exec.Command("bash", "-c", moved).Output()
					return err == nil && string(out) == printed
				})
			default:
				if p := start(t, "bash", "-c", "exec "+moved); p.exit() != 0 {
					t.Fatalf("%s: %s", moved, p.output())
				}
			}
			typed++
		}
	}
	if typed != 4 {
		t.Errorf("typed %d commands; want the four of the recipe", typed)
	}
}
