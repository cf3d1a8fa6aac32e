// Package page serves the web UI, which browses and changes keys and shows the state of a node. It
// uses only the public HTTP API.
package page

import (
	"embed"
	"net/http"
	"strings"
)

//go:embed files
var files embed.FS

// policy is the Content-Security-Policy: the page loads files and data only from this node, and no
// other page can embed it.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// Route registers the page on mux. Clients at / that do not accept HTML get text instead.
func Route(mux *http.ServeMux, text http.HandlerFunc) {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Vary", "Accept")
		if !strings.Contains(r.Header.Get("Accept"), "text/html") {
			text(w, r)
			return
		}
		serve(w, r, "index.html")
	})
	parts, err := files.ReadDir("files")
	if err != nil {
		panic("page: bug: " + err.Error()) // the files are embedded
	}
	for _, part := range parts {
		if name := part.Name(); name != "index.html" {
			mux.HandleFunc("GET /ui/"+name, func(w http.ResponseWriter, r *http.Request) { serve(w, r, name) })
		}
	}
}

func serve(w http.ResponseWriter, r *http.Request, file string) {
	w.Header().Set("Content-Security-Policy", policy)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Referrer-Policy", "no-referrer")
	w.Header().Set("Cache-Control", "no-cache")
	http.ServeFileFS(w, r, files, "files/"+file)
}
