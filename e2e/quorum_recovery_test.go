//go:build cli

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// TestKubernetesQuorumRecovery runs the commands under "Recover from quorum loss" in
// docs/guide/kubernetes.md, while a client that nobody has stopped keeps trying to write. No acknowledged
// write is lost, and no fencing token goes backwards.
func TestKubernetesQuorumRecovery(t *testing.T) {
	steps := mustMatch(t, "kubernetes.md", readPage(t, "docs/guide/kubernetes.md"), `(?s)\n## Recover from quorum loss\n(.*?)(?:\n## |$)`)[1]
	s := &localPods{t: t, network: furnish(t, loopback(146))}
	s.shell("mkdir secrets mounted")
	save(t, "secrets/cluster-secret", "a-secret-of-the-test")
	save(t, "secrets/http-token", recoveryToken)
	save(t, "secrets/users.conf", `authorization { users = [{user: app, password: secret, keys: {write: [app]}}] }`)
	s.run("kubectl apply -k .")
	s.run("kubectl scale statefulset/watchcast --replicas=3")
	s.run("kubectl wait statefulset/watchcast")

	c := &persistentClient{host: s.host(0)}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { c.run(ctx) })
	stop := func() { cancel(); running.Wait() }
	defer stop()
	awaitNext := func(what string, count *atomic.Int64) {
		t.Helper()
		want := count.Load() + 2 // one may already be in flight
		eventually(t, what, func() bool { return count.Load() >= want })
	}

	// Once pod 2 is gone, every write needs pod 0, which therefore survives with all of them.
	for _, i := range []int{2, 1} {
		awaitNext("the client writes to the old cluster", &c.successes)
		s.pods[i].Kill()
		s.run(fmt.Sprint("kubectl delete pvc data-watchcast-", i))
	}
	s.create(1, 2)

	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)\n *```").FindAllStringSubmatch(steps, -1) {
		for command := range strings.Lines(strings.ReplaceAll(block[1], "\\\n", "")) {
			s.run(strings.TrimSpace(command))
		}
		awaitNext("the client tries again", &c.attempts)
	}
	awaitNext("the client writes to the new cluster", &c.successes)
	stop()

	stored := s.shell("watchcast list 'app.>' --user app --password secret -s " + c.host)
	for _, key := range c.acknowledged {
		if !strings.Contains(stored, key+" ") {
			t.Errorf("the acknowledged write of %s was lost", key)
		}
	}
	for i := 1; i < len(c.tokens); i++ {
		if c.tokens[i] <= c.tokens[i-1] {
			t.Errorf("fencing token %d was issued after %d", c.tokens[i], c.tokens[i-1])
		}
	}
}

const recoveryToken = "the-token-of-this-test"

// localPods stands in for kubectl and the StatefulSet. Pods are processes, and volumes are
// directories.
type localPods struct {
	t       *testing.T
	network string
	pods    [3]*process
	target  string // of the port forwarding: a pod's name, or LEADER
}

func (s *localPods) host(i int) string { return fmt.Sprint(s.network, i+1) }

func (s *localPods) create(ordinals ...int) {
	for _, i := range ordinals {
		s.pods[i] = start(s.t, "watchcast", strings.Fields(fmt.Sprintf(`node --id watchcast-%[1]d --data data-watchcast-%[1]d
			--peers watchcast-0=%[2]s1,watchcast-1=%[2]s2,watchcast-2=%[2]s3 --auto-join %[2]s1,%[2]s2,%[2]s3
			--nats %[3]s:4222 --http %[3]s:8080 --cluster-secret-file mounted/cluster-secret
			--nats-config mounted/users.conf --http-token-file mounted/http-token`, i, s.network, s.host(i)))...)
	}
}

// run runs a command from the page, or imitates it if it is kubectl.
func (s *localPods) run(command string) {
	s.t.Helper()
	is := func(prefix string) bool { return strings.HasPrefix(command, "kubectl "+prefix) }
	switch words := strings.Fields(command); {
	case words[0] == "watchcast":
		// The new token takes a moment to load, and the leader may change.
		eventually(s.t, command+" succeeds", func() bool {
			return start(s.t, "env", "WATCHCAST_HTTP="+s.forwarded(), "bash", "-c", command).exit() == 0
		})
	case words[0] != "kubectl":
		s.shell(command)
	case is("apply -k ."):
		s.shell("for f in cluster-secret http-token users.conf; do cp secrets/$f next && mv next mounted/$f || exit; done")
	case is("port-forward "):
		s.target = words[2]
	case is("patch pv "): // a directory has no reclaim policy
	case is("delete pvc "):
		for _, claim := range words[3:] {
			if err := os.RemoveAll(claim); err != nil {
				s.t.Fatal(err)
			}
		}
	case is("scale statefulset/watchcast --replicas=0"):
		for _, p := range s.pods {
			p.stop()
		}
	case is("scale statefulset/watchcast --replicas=3"):
		s.create(0, 1, 2)
	case is("wait statefulset/watchcast"):
		for _, p := range s.pods {
			p.waitFor(`is ready`)
		}
	case is("exec watchcast-0 -- /watchcast members"):
		s.leader()
	default:
		s.t.Fatalf("this test cannot imitate %s", command)
	}
}

// forwarded returns the address that the port forwarding leads to.
func (s *localPods) forwarded() string {
	name := s.target
	if name == "LEADER" {
		name = s.leader()
	}
	ordinal := mustMatch(s.t, "the forwarded pod", name, `^watchcast-(\d)$`)[1]
	return s.host(int(ordinal[0]-'0')) + ":8080"
}

func (s *localPods) leader() string {
	var row []string
	eventually(s.t, "members shows a leader", func() bool {
		p := start(s.t, "watchcast", "members", "--http", s.host(0)+":8080", "--http-token-file", "mounted/http-token")
		p.exit()
		row = regexp.MustCompile(`(?m)^(watchcast-\d) +\S+ +leader`).FindStringSubmatch(p.output())
		return row != nil
	})
	return row[1]
}

func (s *localPods) shell(command string) string {
	s.t.Helper()
	p := start(s.t, "bash", "-c", command)
	if code := p.exit(); code != 0 {
		s.t.Fatalf("%s: exit code %d", command, code)
	}
	return p.output()
}

// persistentClient writes new keys with the original credentials, over both NATS and HTTP, and
// never gives up.
type persistentClient struct {
	host                string
	attempts, successes atomic.Int64

	// Read these only after run has returned.
	acknowledged []string
	tokens       []uint64
}

func (c *persistentClient) run(ctx context.Context) {
	pace := time.Tick(50 * time.Millisecond)
	for ctx.Err() == nil {
		key := fmt.Sprint("app.", c.attempts.Load())
		overNATS, overHTTP := c.try(ctx, key+".nats", c.putUnderLock), c.try(ctx, key+".http", c.putWithToken)
		if overNATS && overHTTP {
			c.successes.Add(1)
		}
		c.attempts.Add(1)
		<-pace
	}
}

func (c *persistentClient) try(ctx context.Context, key string, put func(context.Context, string) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	ok := put(ctx, key)
	if ok {
		c.acknowledged = append(c.acknowledged, key)
	}
	return ok
}

func (c *persistentClient) putUnderLock(ctx context.Context, key string) bool {
	client, err := nats.Dial(ctx, "nats://app:secret@"+c.host+":4222")
	if err != nil {
		return false
	}
	defer client.Close()
	l, err := lock.Acquire(ctx, client, "app.job", 5*time.Second)
	if err != nil {
		return false
	}
	defer l.Release()
	c.tokens = append(c.tokens, l.Revision())
	_, err = client.Batch(ctx, []nats.Operation{{Key: key, Value: []byte("x")}, l.Held()})
	return err == nil
}

func (c *persistentClient) putWithToken(ctx context.Context, key string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+c.host+":8080/v1/kv/"+key, strings.NewReader("x"))
	if err != nil {
		return false
	}
	req.Header.Set("Authorization", "Bearer "+recoveryToken)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode/100 == 2
}
