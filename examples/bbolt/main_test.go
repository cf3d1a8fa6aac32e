package main

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

const asApplication = "BBOLT_TEST_APPLICATION"

func TestMain(m *testing.M) {
	if os.Getenv(asApplication) != "" {
		main()
		return
	}
	m.Run()
}

// application is this program, running as a process.
type application struct {
	*proctest.Process
	input io.Writer
}

func start(t *testing.T, dir, url string) application {
	t.Helper()
	cmd := exec.Command(os.Args[0], dir, url)
	cmd.Env = append(os.Environ(), asApplication+"=1")
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	return application{proctest.Start(t, cmd), input}
}

// keys returns the database of an application that has just started.
func (a application) keys() map[string]string {
	fmt.Fprintln(a.input)
	keys := make(map[string]string)
	for _, line := range regexp.MustCompile(`(?m)^(.*)=(.*)$`).FindAllStringSubmatch(a.AwaitStdout(`(?s).*end of keys`)[0], -1) {
		keys[line[1]] = line[2]
	}
	return keys
}

// killDuringWrites sends more puts and deletes than the application applies before it is killed.
// They affect only the keys of this round and the previous one, so that later rounds cannot repair
// a loss by chance.
func (a application) killDuringWrites(round int) {
	for i := range 500 {
		fmt.Fprintf(a.input, "app.%d.%d=%d\napp.%d.%d\n", round, i%20, i, round-1, i)
	}
	a.AwaitStdout(fmt.Sprintf(`applied app\.%d\.\d+=%d `, round, 2+rand.IntN(60)))
	a.Kill()
}

func keysOf(m *fanout.Mirror) map[string]string {
	keys := make(map[string]string)
	for e := range m.State().All() {
		keys[e.Key] = string(e.Value)
	}
	return keys
}

// TestMirrorEqualsDatabaseAfterKills: after each restart, a remote mirror equals the database,
// without a further write. In every other round NATS receives nothing before the kill, so the
// database certainly holds unpublished changes.
func TestMirrorEqualsDatabaseAfterKills(t *testing.T) {
	server, _ := natstest.StartBroker(t)
	link, dir := faultnet.NewLink(t, server.Addr().String()), t.TempDir()
	client, err := nats.Dial(wait.Bounded(t), server.ClientURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	a := start(t, dir, link.URL())
	a.keys()
	var mirror *fanout.Mirror
	wait.Eventually(t, "the application serves a mirror", func() bool {
		mirror, err = client.Mirror(wait.Bounded(t), "app.>")
		return err == nil
	})
	defer mirror.Close()
	for round := range longtest.Pick(4, 50) {
		if round%2 == 0 {
			link.Stall(faultnet.ToServer)
		}
		a.killDuringWrites(round)
		link.Cut()
		link.Heal()
		a = start(t, dir, link.URL())
		want := a.keys()
		wait.Eventually(t, fmt.Sprintf("the mirror equals the database after kill %d", round+1), func() bool {
			return mirror.Stale() == nil && maps.Equal(keysOf(mirror), want)
		})
	}
}
