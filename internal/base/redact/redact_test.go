package redact

import (
	"io/fs"
	"os"
	"strings"
	"testing"
)

func TestURL(t *testing.T) {
	for text, want := range map[string]string{
		"":                             "",
		"[::1]:4222":                   "[::1]:4222",
		"nats://token@a:4222":          "nats://a:4222",
		"http://u:p@ss/w?o#rd@a/proxy": "http://a/proxy",
		"u:pass://word@a":              "a",
		"https://a/?token=secret":      "https://a/",
	} {
		if got := URL(text); got != want {
			t.Errorf("URL(%q) = %q; want %q", text, got, want)
		}
	}
}

func TestIsName(t *testing.T) {
	for text, want := range map[string]bool{
		"http-token": true, "max_payload": true, "HTTP": true, "dataDir": true,
		"": false, "hunter2": false, "xKqPzmWvTb": false, "password secret": false, "---BEGIN": false, "secret:value": false,
	} {
		if IsName(text) != want {
			t.Errorf("IsName(%q) = %v", text, !want)
		}
	}
}

// The redaction of nats.go and net/url keeps the user name, which is the token in
// nats://TOKEN@host.
func TestNoCodeShowsTheUserOfAURL(t *testing.T) {
	root := os.DirFS("../../..")
	for _, dir := range []string{"cmd", "internal", "nats", "node", "raftwatch"} {
		err := fs.WalkDir(root, dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := fs.ReadFile(root, path)
			if strings.Contains(string(source), "Redacted()") {
				t.Errorf("%s calls Redacted, which shows tokens; use redact.URL", path)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}
