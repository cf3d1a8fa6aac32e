//go:build clients

package clients_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/internal/admin/census"
)

// TestClientsListsEveryLanguage: watchcast clients finds each client's watches, before and after
// their first change, under its program, host and version, or under the name that the application
// has set.
func TestClientsListsEveryLanguage(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	url := "http://" + c[0].http
	drivers := append(c.connectAll(t),
		startDriver(t, python, options{"author": "größe"}, url),
		startDriver(t, python, options{"author": ""}, url),
		startDriver(t, javascript, options{"author": "店"}, url),
		startDriver(t, javascript, options{"author": "", "headers": values{"user-agent": "mine/1"}}, url))
	for _, d := range drivers {
		d.do("mirror", "app.>")
		if d.language != golang {
			d.do("watch", "app.k")
		}
	}
	host, _ := os.Hostname()
	suffix := regexp.MustCompile(regexp.QuoteMeta(host) + ` \(\d+\.\d+\.\d+\)$`)
	want := []string{
		filepath.Base(os.Args[0]) + " on HOST [{app.> 1}]",
		"driver.mjs on HOST [{app.> 1} {app.k 1}]",
		"driver.py on HOST [{app.> 2} {app.k 2}]", // with asyncio
		"größe on HOST [{app.> 1} {app.k 1}]",
		" [{app.> 1} {app.k 1}]",
		"mine/1 [{app.> 1} {app.k 1}]",
		"店 on HOST [{app.> 1} {app.k 1}]",
	}
	slices.Sort(want)
	check := func(when string) {
		t.Helper()
		var listing census.Listing
		if err := json.Unmarshal([]byte(run(t, "", watchcast(t), "clients", "app.k", "--json", "--http", url)), &listing); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, client := range listing.Clients {
			got = append(got, fmt.Sprintf("%s %v", suffix.ReplaceAllString(client.Name, "HOST"), client.Patterns))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s the first change, the watchers are %q; want %q", when, got, want)
		}
	}
	check("before")
	drivers[0].do("put", "app.k", "v")
	for _, d := range drivers {
		d.awaitState(values{"app.k": "v"})
	}
	check("after")
}
