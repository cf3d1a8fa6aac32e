package access_test

import (
	"net/http"
	"testing"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestPreviousValuesNeedHistoryRights: the right to watch does not include past values.
func TestPreviousValuesNeedHistoryRights(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(
		`{user: app, password: secret, permissions: {publish: ["kv.since.app", "kv.get.shared.>", "kv.list"], subscribe: "watch.>"}}`))
	n := clustertest.StartReady(t, config)
	for query, want := range map[string]int{
		"match=app.>&prev":              http.StatusOK,
		"match=shared.k&prev":           http.StatusOK,
		"match=shared.>&prev":           http.StatusForbidden,
		"match=shared.*&prev":           http.StatusForbidden,
		"match=live.k":                  http.StatusOK,
		"match=live.k&prev=false":       http.StatusOK,
		"match=live.k&prev":             http.StatusForbidden,
		"match=app.>&match=live.>&prev": http.StatusForbidden,
	} {
		if got := clustertest.Do(t, "HEAD", n.HTTPURL()+"/v1/watch?"+query, "", "Authorization", basic("app", "secret")); got.Code != want {
			t.Errorf("%s returns %d, want %d", query, got.Code, want)
		}
	}
}
