package kubernetes

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

func TestDecodingIsStrict(t *testing.T) {
	const header = "apiVersion: apps/v1\nkind: StatefulSet\n"
	for document, want := range map[string]string{
		header + "spec: {replica: 3}":                 `unknown field "spec.replica"`,
		header + "spec: {Replicas: 3}":                `unknown field "spec.Replicas"`,
		header + "spec: {replicas: 3, replicas: 5}":   "already set",
		header + "spec: {replicas: three}":            "cannot unmarshal",
		"apiVersion: apps/v1beta1\nkind: StatefulSet": "unexpected kind",
	} {
		if err := new(manifests).add([]byte(document)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %q", document, err, want)
		}
	}
}

// TestBootstrapCannotDeadlock: no pod is ready before all initial members have found each other, so
// neither their creation nor their DNS names may depend on readiness.
func TestBootstrapCannotDeadlock(t *testing.T) {
	m := load(t, clusterDir)
	spec := m.set.Spec
	if spec.PodManagementPolicy != appsv1.ParallelPodManagement {
		t.Errorf("podManagementPolicy is %q", spec.PodManagementPolicy)
	}
	if !slices.ContainsFunc(m.services, func(s *corev1.Service) bool {
		return s.Name == spec.ServiceName && s.Spec.ClusterIP == corev1.ClusterIPNone && s.Spec.PublishNotReadyAddresses
	}) {
		t.Errorf("%q is not a headless Service with publishNotReadyAddresses", spec.ServiceName)
	}
	var peers []string
	for i := range *spec.Replicas {
		peers = append(peers, fmt.Sprintf("%[1]s-%[2]d=%[1]s-%[2]d.%[3]s", m.set.Name, i, spec.ServiceName))
	}
	for _, want := range []string{"--peers=" + strings.Join(peers, ","), "--auto-join=" + spec.ServiceName} {
		if !slices.Contains(spec.Template.Spec.Containers[0].Args, want) {
			t.Errorf("the arguments lack %s", want)
		}
	}
}

// TestUpgradeKeepsTheQuorum: a rolling update would delete a pod while another is unready. Only
// evictions may replace pods, because they respect the disruption budget.
func TestUpgradeKeepsTheQuorum(t *testing.T) {
	m := load(t, clusterDir)
	if got := m.set.Spec.UpdateStrategy.Type; got != appsv1.OnDeleteStatefulSetStrategyType {
		t.Errorf("the update strategy is %q; want OnDelete", got)
	}
	if got := m.budget.Spec.MaxUnavailable.String(); got != "1" {
		t.Errorf("the disruption budget allows %s unavailable pods; want 1", got)
	}
}

// TestReferences checks the selectors and port names, which the test in Docker does not use.
func TestReferences(t *testing.T) {
	m, example := load(t, clusterDir), load(t, exampleDir)
	selects := func(what string, selector map[string]string, pod corev1.PodTemplateSpec) {
		if len(selector) == 0 || !maps.Equal(selector, pod.Labels) {
			t.Errorf("%s selects %v, but the pods have the labels %v", what, selector, pod.Labels)
		}
	}
	pod := m.set.Spec.Template
	selects("the StatefulSet", m.set.Spec.Selector.MatchLabels, pod)
	selects("the disruption budget", m.budget.Spec.Selector.MatchLabels, pod)
	selects("the Deployment", example.deployment.Spec.Selector.MatchLabels, example.deployment.Spec.Template)
	for _, s := range m.services {
		selects("the Service "+s.Name, s.Spec.Selector, pod)
		for _, port := range s.Spec.Ports {
			if got := portNumber(pod.Spec.Containers[0], port.TargetPort.StrVal); got != port.Port {
				t.Errorf("port %d of the Service %s leads to port %d", port.Port, s.Name, got)
			}
		}
	}
}

func TestContainersAreRestricted(t *testing.T) {
	want := &corev1.SecurityContext{
		AllowPrivilegeEscalation: new(false),
		ReadOnlyRootFilesystem:   new(true),
		Capabilities:             &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
	}
	for _, pod := range []corev1.PodSpec{load(t, clusterDir).set.Spec.Template.Spec, load(t, exampleDir).deployment.Spec.Template.Spec} {
		if s := pod.SecurityContext; !*s.RunAsNonRoot || *s.RunAsUser == 0 {
			t.Errorf("the pod of %s may run as root", pod.Containers[0].Name)
		}
		for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
			if !reflect.DeepEqual(c.SecurityContext, want) {
				t.Errorf("%s has the security context %v; want %v", c.Name, c.SecurityContext, want)
			}
			if c.Resources.Limits.Memory().IsZero() {
				t.Errorf("%s has no memory limit", c.Name)
			}
		}
	}
}
