// This file is compiled together with the cache invalidation recipe. It serves the recipe over
// HTTP, and prints its port. The arguments are the URLs of the nodes and of a database. GET /ID
// returns a row, and POST /ID invalidates it.
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"

	"github.com/watchcast/watchcast/nats"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func query(id string) (string, error) {
	response := must(http.Get(os.Args[2] + "/" + id))
	defer response.Body.Close()
	row, err := io.ReadAll(response.Body)
	return string(row), err
}

func main() {
	ctx := context.Background()
	c := must(openCache(ctx, must(nats.Dial(ctx, os.Args[1]))))
	http.HandleFunc("GET /{id}", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, must(c.product(r.PathValue("id"), query)))
	})
	http.HandleFunc("POST /{id}", func(_ http.ResponseWriter, r *http.Request) {
		must(0, c.invalidate(ctx, r.PathValue("id")))
	})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	panic(http.Serve(listener, nil))
}
