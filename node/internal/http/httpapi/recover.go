package httpapi

import (
	"log/slog"
	"net/http"

	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Recovering logs the panics of next as errors, which net/http would report among its harmless
// complaints. A read gets 500 unless its response has started. Any other response is interrupted,
// which for a write means that its outcome is unknown.
func Recovering(next http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var read *readResponse
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			read = &readResponse{ResponseWriter: w}
			w = read
		}
		defer func() {
			value := recover()
			if value == nil {
				return
			}
			if value != http.ErrAbortHandler {
				err := panics.AsError(value)
				panics.Log(log, err, "method", r.Method, "path", r.URL.Path)
				if read != nil && !read.started {
					read.fail(err)
					return
				}
			}
			panic(http.ErrAbortHandler)
		}()
		next.ServeHTTP(w, r)
	})
}

// readResponse notes whether a response has started.
type readResponse struct {
	http.ResponseWriter
	started bool
}

func (r *readResponse) WriteHeader(status int) {
	r.started = true
	r.ResponseWriter.WriteHeader(status)
}

func (r *readResponse) Write(data []byte) (int, error) {
	r.started = true
	return r.ResponseWriter.Write(data)
}

// Unwrap is for [http.ResponseController].
func (r *readResponse) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// fail responds with an error in place of the body that the handler has described.
func (r *readResponse) fail(err error) {
	for _, name := range []string{"Content-Length", "Content-Encoding", "Content-Disposition", "ETag"} {
		r.Header().Del(name)
	}
	errs.WriteJSON(r, http.StatusInternalServerError, errs.Body{Code: protocol.CodeInternal.Name(), Text: err.Error()})
}
