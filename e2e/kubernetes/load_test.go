package kubernetes

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	k8syaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

const (
	clusterDir = "../../deploy/kubernetes"
	exampleDir = clusterDir + "/sync-example"
)

// kustomization lists the features of kustomize that load implements. Any other field fails to
// decode.
type kustomization struct {
	metav1.TypeMeta
	Resources       []string `json:"resources"`
	SecretGenerator []struct {
		Name  string   `json:"name"`
		Files []string `json:"files"`
	} `json:"secretGenerator"`
	GeneratorOptions struct {
		DisableNameSuffixHash bool `json:"disableNameSuffixHash"`
	} `json:"generatorOptions"`
	Images []struct {
		Name    string `json:"name"`
		NewName string `json:"newName"`
		NewTag  string `json:"newTag"`
	} `json:"images"`
}

// manifests are the objects of one kustomization.
type manifests struct {
	set        appsv1.StatefulSet
	deployment appsv1.Deployment
	budget     policyv1.PodDisruptionBudget
	services   []*corev1.Service
	secrets    map[string][]string // keys, by the name of the Secret
	image      string              // the name that kustomize replaces with the user's image
}

func load(t *testing.T, dir string) *manifests {
	t.Helper()
	read := func(name string) []byte {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	var k kustomization
	if err := decodeStrict(read("kustomization.yaml"), &k); err != nil || len(k.Images) != 1 {
		t.Fatalf("%s/kustomization.yaml: %v, with %d images", dir, err, len(k.Images))
	}
	m := &manifests{secrets: make(map[string][]string), image: k.Images[0].Name}
	for _, secret := range k.SecretGenerator {
		for _, file := range secret.Files {
			m.secrets[secret.Name] = append(m.secrets[secret.Name], filepath.Base(file))
		}
	}
	for _, file := range k.Resources {
		if err := m.add(read(file)); err != nil {
			t.Fatalf("%s/%s: %v", dir, file, err)
		}
	}
	return m
}

// add decodes all documents of a YAML file.
func (m *manifests) add(file []byte) error {
	documents := k8syaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(file)))
	for {
		document, err := documents.Read()
		if err == io.EOF {
			return nil
		}
		var meta metav1.TypeMeta
		if err := errors.Join(err, yaml.Unmarshal(document, &meta)); err != nil {
			return err
		}
		var object any
		switch meta.GroupVersionKind() {
		case appsv1.SchemeGroupVersion.WithKind("StatefulSet"):
			object = &m.set
		case appsv1.SchemeGroupVersion.WithKind("Deployment"):
			object = &m.deployment
		case policyv1.SchemeGroupVersion.WithKind("PodDisruptionBudget"):
			object = &m.budget
		case corev1.SchemeGroupVersion.WithKind("Service"):
			service := &corev1.Service{}
			object, m.services = service, append(m.services, service)
		default:
			return fmt.Errorf("unexpected kind %s of %s", meta.Kind, meta.APIVersion)
		}
		if err := decodeStrict(document, object); err != nil {
			return err
		}
	}
}

// decodeStrict rejects unknown, duplicate and miscapitalized fields, as the API server's strict
// validation does.
func decodeStrict(document []byte, object any) error {
	data, err := yaml.YAMLToJSONStrict(document)
	if err != nil {
		return err
	}
	violations, err := json.UnmarshalStrict(data, object)
	return errors.Join(append(violations, err)...)
}

// portNumber returns the number of a container's named port, or 0.
func portNumber(c corev1.Container, name string) int32 {
	for _, port := range c.Ports {
		if port.Name == name {
			return port.ContainerPort
		}
	}
	return 0
}
