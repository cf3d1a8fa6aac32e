package http_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestOpenAPI: the node serves every path in the description, and the description includes every
// path on the node's plain-text index page.
func TestOpenAPI(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	instantSample(&c)
	url := clustertest.StartReady(t, c).HTTPURL()
	var described struct {
		Paths map[string]map[string]yaml.Node `yaml:"paths"`
	}
	if err := yaml.Unmarshal([]byte(clustertest.Do(t, "GET", url+"/v1/openapi.yaml", "").Body), &described); err != nil {
		t.Fatal(err)
	}
	// These operations cannot succeed with the request below, but each error comes from the
	// operation's own handler.
	rejected := map[string]string{
		"post /v1/members":              "bad_member",
		"delete /v1/members/{id}":       "unknown_member",
		"post /v1/members/{id}/promote": "unknown_member",
		"post /v1/members/{id}/demote":  "unknown_member",
		"post /v1/members/{id}/lead":    "unknown_member",
		"post /v1/members/lead":         "voter",
		"put /v1/retention":             "enabled",
		"put /v1/backup":                "snapshot",
	}
	for path, methods := range described.Paths {
		for method := range methods {
			if method == "parameters" || path == "/v1/watch" { // a watch does not end
				continue
			}
			served := strings.NewReplacer("{key}", "k", "{id}", "nobody").Replace(path)
			clustertest.Do(t, "PUT", url+"/v1/kv/k", "v")
			got := clustertest.Do(t, strings.ToUpper(method), url+served, `[{"op":"put","key":"k","value":""}]`)
			if want, ok := rejected[method+" "+path]; ok {
				delete(rejected, method+" "+path)
				if got.Code < 400 || got.Code == http.StatusMethodNotAllowed || !strings.Contains(got.Body, want) {
					t.Errorf("%s %s returns %d %s; want an error with %q", method, path, got.Code, got.Body, want)
				}
			} else if got.Code != http.StatusOK && (got.Code != http.StatusNoContent || path != "/v1/clock") {
				t.Errorf("%s %s is in the OpenAPI description, but returns %d %s", method, path, got.Code, got.Body)
			}
		}
	}
	for operation := range rejected {
		t.Errorf("%s is served, but missing from the OpenAPI description", operation)
	}
	known := slices.Collect(maps.Keys(described.Paths))
	for _, path := range regexp.MustCompile(`(?m)^/[a-z0-9/]+`).FindAllString(clustertest.Do(t, "GET", url+"/", "").Body, -1) {
		if path != "/v1/openapi" && !slices.Contains(known, path) && !slices.Contains(known, path+"{key}") {
			t.Errorf("%s is served, but missing from the OpenAPI description", path)
		}
	}
}

// TestOpenAPIBatchFields: the description includes every field of an operation.
func TestOpenAPIBatchFields(t *testing.T) {
	t.Parallel()
	text := clustertest.Do(t, "GET", clustertest.StartReady(t, clustertest.SingleWithHTTP(t)).HTTPURL()+"/v1/openapi.yaml", "").Body
	_, batch, _ := strings.Cut(text, "/v1/batch:")
	batch, _, _ = strings.Cut(batch, "responses:")
	condition := uint64(1)
	for _, value := range []string{"text", "\xff\xfe"} {
		sent, err := protocol.EncodeBatch([]protocol.Operation{{Key: "k", Value: []byte(value), IfRevision: &condition, TTL: time.Hour}})
		if err != nil {
			t.Fatal(err)
		}
		var operations []map[string]any
		if err := json.Unmarshal(sent, &operations); err != nil {
			t.Fatal(err)
		}
		for field := range operations[0] {
			if !strings.Contains(batch, " "+field+": {") {
				t.Errorf("the field %s is not described", field)
			}
		}
	}
}
