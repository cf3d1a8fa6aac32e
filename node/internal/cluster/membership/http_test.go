package membership

import (
	"bufio"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/node/internal/http/httpapi"
)

// TestSlowJoinKeepsConnectionUsable: no read deadline cancels a slow join request, or the retry on
// the same connection.
func TestSlowJoinKeepsConnectionUsable(t *testing.T) {
	for name, encoding := range map[string][]string{"with a length": nil, "chunked": {"chunked"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				delay := make(chan time.Duration, 1)
				server := &http.Server{Handler: httpapi.BodyInTime(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if _, err := readNewMember(w, r); err != nil {
						t.Error(err)
					}
					took := <-delay
					time.Sleep(took)
					if err := r.Context().Err(); err != nil {
						t.Errorf("the request that took %v: %v", took, err)
					}
				}))}
				conn, l := faultnet.Pipe()
				go server.Serve(l)
				defer server.Close()
				responses := bufio.NewReader(conn)
				for _, d := range []time.Duration{time.Hour, 0} {
					delay <- d
					r := httptest.NewRequest(http.MethodPost, membersPath, strings.NewReader(`{"id":"n2","raft":"n2:7000"}`))
					r.Header.Set("Content-Type", "application/json")
					r.TransferEncoding = encoding
					if err := r.Write(conn); err != nil {
						t.Fatal(err)
					}
					resp, err := http.ReadResponse(responses, r)
					if err != nil {
						t.Fatal(err)
					}
					resp.Body.Close()
				}
			})
		})
	}
}
