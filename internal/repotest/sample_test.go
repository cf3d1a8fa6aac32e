package repotest

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/snippets"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestSampleTestsAreRun checks that each test that the documentation shows is also in this file,
// where go test runs it.
func TestSampleTestsAreRun(t *testing.T) {
	source := readFile(t, "sample_test.go")
	t.Chdir(root)
	found := 0
	for _, page := range pages(t) {
		for _, test := range snippets.Tests(t, page) {
			found++
			if !strings.Contains(source, test) {
				t.Errorf("%s shows a test that internal/repotest/sample_test.go lacks; copy it there:\n%s", page, test)
			}
		}
	}
	if found == 0 {
		t.Error("found no test in the documentation; has its markup changed?")
	}
}

func TestColorIsStored(t *testing.T) {
	n := nodetest.Start(t) // in memory, ready, and closed after the test
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	if _, err := client.Put(t.Context(), "app.color", []byte("blue")); err != nil {
		t.Fatal(err)
	}
	if entry, err := client.Get(t.Context(), "app.color"); err != nil || string(entry.Value) != "blue" {
		t.Errorf("app.color = %q, %v; want blue", entry.Value, err)
	}
}
