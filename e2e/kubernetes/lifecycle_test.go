//go:build docker

package kubernetes

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

const token = "the-token-of-this-test"

// secretFiles are the files that docs/guide/kubernetes.md has the user create.
var secretFiles = map[string]string{
	"cluster-secret": "the-cluster-secret-of-this-test\n",
	"http-token":     token + "\n",
	"users.conf":     `authorization { users = [{user: app, password: "the-password", keys: {write: [app]}}] }` + "\n",
	"password":       "the-password",
}

// TestLifecycle takes the StatefulSet from its first start to the loss of its volumes, with the
// sync example as a client.
func TestLifecycle(t *testing.T) {
	s := &statefulSet{kubelet: newKubelet(t, secretFiles), manifests: load(t, clusterDir), ips: make(map[int]netip.Addr)}
	s.node = s.set.Spec.Template.Spec.Containers[0]
	began := time.Now()
	step := func(what string) { t.Logf("%4.1fs %s", time.Since(began).Seconds(), what) }

	step("the pods start out of order")
	s.create(2, 0)
	s.awaitUnready("watchcast-1", 2, 0)
	s.create(1)
	s.awaitReady(0, 1, 2)
	s.awaitResponse(0, "PUT", "/v1/kv/app.greeting", "hello", "")
	cluster := s.clusterID(0)
	intact := func(greeting string, pods ...int) {
		t.Helper()
		s.awaitReady(pods...)
		for _, i := range pods {
			if got := s.clusterID(i); got != cluster {
				t.Fatalf("pod %d is in cluster %q; want %q", i, got, cluster)
			}
			s.awaitResponse(i, "GET", "/v1/kv/app.greeting?stale", "", greeting)
		}
		s.eventually(func() error {
			_, body := s.request(pods[0], "GET", "/v1/members", "")
			if strings.Count(body, `"voter": true`) != len(pods) {
				return fmt.Errorf("the members are %s; want %d voters", body, len(pods))
			}
			return nil
		})
	}

	step("the init container fetches the files")
	example := load(t, exampleDir)
	app := pod{name: "app", spec: example.deployment.Spec.Template.Spec, from: example}
	fetch, sidecar := app.spec.InitContainers[0], app.spec.Containers[1]
	s.start(app, fetch)
	if code := s.docker("wait", app.objectName(fetch.Name)); code != "0" {
		t.Fatalf("the init container exited with %s", code)
	}
	if err := s.checkGreeting(app, fetch, "hello"); err != nil {
		t.Fatal(err)
	}
	s.start(app, sidecar)

	step("the pods are evicted one at a time, each as soon as the readiness probes allow it")
	for i := range 3 {
		s.delete(i)
		s.awaitResponse((i+1)%3, "PUT", "/v1/kv/app.greeting", "hello", "")
		s.create(i)
		s.awaitReady(0, 1, 2)
	}
	intact("hello", 0, 1, 2)

	step("all pods get new addresses")
	s.delete(0, 1, 2)
	s.create(1, 2, 0)
	intact("hello", 0, 1, 2)
	s.eventually(func() error { // as in docs/guide/kubernetes.md
		return dockerCommand(t, "exec", s.container(0), "/watchcast", "put", "app.greeting", "bonjour", "--user", "app", "--password", secretFiles["password"]).Run()
	})
	s.eventually(func() error { return s.checkGreeting(app, sidecar, "bonjour") })

	step("a backup is taken on the read-only root")
	page, err := os.ReadFile("../../docs/guide/kubernetes.md")
	documented := regexp.MustCompile(`(?m)^kubectl exec watchcast-0 -- (/watchcast backup .*)$`).FindSubmatch(page)
	if documented == nil {
		t.Fatalf("docs/guide/kubernetes.md has no backup command: %v", err)
	}
	s.eventually(func() error {
		if out, err := dockerCommand(t, append([]string{"exec", s.container(0)}, strings.Fields(string(documented[1]))...)...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", documented[1], err, out)
		}
		return nil
	})

	step("a pod loses its volume")
	s.delete(1)
	s.removeVolume(s.pod(1), "data")
	s.create(1)
	s.awaitUnready("run watchcast remove watchcast-1", 1)
	s.docker("exec", s.container(0), "/watchcast", "remove", "watchcast-1")
	intact("bonjour", 0, 1, 2)

	step("a fourth pod joins")
	s.create(3)
	intact("bonjour", 3, 0, 1, 2)

	step("all initial members lose their volumes while the fourth pod is unreachable")
	s.docker("pause", s.container(3))
	s.delete(0, 1, 2)
	for i := range 3 {
		s.removeVolume(s.pod(i), "data")
	}
	s.create(0, 1, 2)
	s.awaitUnready("until every node in --auto-join responds, in case one of them has data; "+s.ips[3].String(), 0, 1, 2)
	step("the fourth pod responds again")
	s.docker("unpause", s.container(3))
	s.awaitUnready("waiting to join the cluster of watchcast-3", 0, 1, 2)
	step("done")
}

// statefulSet manages pods by their ordinals.
type statefulSet struct {
	*kubelet
	*manifests
	node corev1.Container
	ips  map[int]netip.Addr
}

// pod returns a pod with the DNS names that the Services give it. Unlike Kubernetes, Docker also
// resolves the Service for clients to pods that are not ready.
func (s *statefulSet) pod(i int) pod {
	p := pod{name: fmt.Sprintf("%s-%d", s.set.Name, i), spec: s.set.Spec.Template.Spec, from: s.manifests}
	p.aliases = []string{p.name + "." + s.set.Spec.ServiceName}
	for _, service := range s.services {
		p.aliases = append(p.aliases, service.Name)
	}
	return p
}

func (s *statefulSet) container(i int) string { return s.pod(i).objectName(s.node.Name) }

func (s *statefulSet) create(pods ...int) {
	s.t.Helper()
	for _, i := range pods {
		s.ips[i] = s.start(s.pod(i), s.node)
	}
}

func (s *statefulSet) delete(pods ...int) {
	s.t.Helper()
	var containers []string
	for _, i := range pods {
		containers = append(containers, s.container(i))
	}
	s.stop(*s.set.Spec.Template.Spec.TerminationGracePeriodSeconds, containers...)
}

// probe runs an HTTP probe against the pod's IP address, without credentials.
func (s *statefulSet) probe(i int, p *corev1.Probe) (status int, body string) {
	return send(s.url(i, p.HTTPGet.Port.StrVal, p.HTTPGet.Path), "GET", "", "", time.Duration(p.TimeoutSeconds)*time.Second)
}

func (s *statefulSet) awaitProbe(i int, p *corev1.Probe, status int, text string) {
	s.t.Helper()
	s.eventually(func() error {
		if got, body := s.probe(i, p); got != status || !strings.Contains(body, text) {
			return fmt.Errorf("%s of pod %d returns %d %q; want %d with %q", p.HTTPGet.Path, i, got, body, status, text)
		}
		return nil
	})
}

func (s *statefulSet) awaitReady(pods ...int) {
	s.t.Helper()
	for _, i := range pods {
		s.awaitProbe(i, s.node.ReadinessProbe, http.StatusOK, "")
		s.awaitProbe(i, s.node.LivenessProbe, http.StatusOK, "")
	}
}

// awaitUnready waits until the pods are unready for a reason, but alive, so that Kubernetes would
// not restart them.
func (s *statefulSet) awaitUnready(reason string, pods ...int) {
	s.t.Helper()
	for _, i := range pods {
		s.awaitProbe(i, s.node.ReadinessProbe, http.StatusServiceUnavailable, reason)
		s.awaitProbe(i, s.node.LivenessProbe, http.StatusOK, "")
	}
}

func (s *statefulSet) clusterID(i int) string {
	s.t.Helper()
	var status struct{ Cluster string }
	body := s.awaitResponse(i, "GET", "/v1/status", "", "")
	if err := json.Unmarshal([]byte(body), &status); err != nil || status.Cluster == "" {
		s.t.Fatalf("pod %d reports no cluster ID: %v: %s", i, err, body)
	}
	return status.Cluster
}

// awaitResponse retries a request until it succeeds with want in its body.
func (s *statefulSet) awaitResponse(i int, method, path, body, want string) (response string) {
	s.t.Helper()
	s.eventually(func() error {
		var status int
		if status, response = s.request(i, method, path, body); status/100 != 2 || !strings.Contains(response, want) {
			return fmt.Errorf("%s %s on pod %d returns %d %q; want %q", method, path, i, status, response, want)
		}
		return nil
	})
	return response
}

func (s *statefulSet) request(i int, method, path, body string) (status int, response string) {
	return send(s.url(i, "http", path), method, body, token, 10*time.Second)
}

func (s *statefulSet) url(i int, port, path string) string {
	return fmt.Sprintf("http://%s:%d%s", s.ips[i], portNumber(s.node, port), path)
}

// send returns status 0 and the error's text if the request fails.
func send(url, method, body, token string, timeout time.Duration) (status int, response string) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := (&http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(data)
}

// checkGreeting checks the file that the example's application reads, which its fsGroup must be
// able to read.
func (k *kubelet) checkGreeting(p pod, c corev1.Container, want string) error {
	archive := tar.NewReader(bytes.NewReader(k.pipe(nil, "cp", p.objectName(c.Name)+":"+c.VolumeMounts[0].MountPath+"/greeting", "-")))
	file, err := archive.Next()
	if err != nil {
		return err
	}
	got, err := io.ReadAll(archive)
	if string(got) != want || file.Mode&0o040 == 0 || int64(file.Gid) != *p.spec.SecurityContext.FSGroup {
		return fmt.Errorf("the file contains %q, with mode %o and group %d; want %q, readable by fsGroup", got, file.Mode, file.Gid, want)
	}
	return err
}

func (k *kubelet) eventually(check func() error) {
	k.t.Helper()
	deadline := time.Now().Add(time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			k.t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
