package kvapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"

	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// Forward sends a request to the leader and returns its response. It fails if there is no leader,
// or the leader cannot be reached.
type Forward func(*http.Request) (*http.Response, error)

// requestIDHeader holds a request's ID. Retries with the same ID take effect only once.
const requestIDHeader = "Idempotency-Key"

// unappliedHeader marks a 421 whose request has had no effect.
const unappliedHeader = "Watchcast-Unapplied"

// senderHeader tells the leader who sent a write. It is ignored in requests from clients.
const senderHeader = "Watchcast-Sender"

// senderOf returns the [service.Write.Sender] of a request: its user, or else its client's host.
func (h *Handler) senderOf(r *http.Request) string {
	if user := rights.Of(r.Context()); user != nil && user.Name != "" {
		return "user " + url.PathEscape(user.Name)
	}
	if sender := r.Header.Get(senderHeader); sender != "" && h.forward == nil {
		return sender
	}
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	return "host " + host
}

// relayedHeaders are the headers that a follower copies from the leader's response.
var relayedHeaders = []string{
	"Accept-Ranges", "Content-Length", "Content-Range", "Content-Type", "Etag",
	ttlHeader, RevisionHeader, protocol.HeaderClock, protocol.HeaderForgotten, protocol.HeaderType, protocol.HeaderSpelling, protocol.HeaderBlank, protocol.HeaderPlace,
}

// The outcomes of a write that the leader may have applied. With [errors.Is], each matches any
// unknown outcome.
var (
	errNoResponse error = &protocol.Error{Code: protocol.CodeUnknown, Description: "the leader did not respond and may have applied the change; " + kverr.UnknownAdvice}
	errDeposed    error = &protocol.Error{Code: protocol.CodeUnknown, Description: "the leader stepped down and may have applied the change; " + kverr.UnknownAdvice}
)

// rejectMisdirected tells a follower to find the new leader. earlier is the result of this node's
// attempts so far.
func (h *Handler) rejectMisdirected(w http.ResponseWriter, earlier error) {
	if !errors.Is(earlier, errNoResponse) {
		w.Header().Set(unappliedHeader, "true")
	}
	h.reject(w, &protocol.Error{Code: http.StatusMisdirectedRequest, Description: "this node is no longer the leader"})
}

// hidesOutcome reports whether err would tell a client that nothing was changed, although an
// earlier attempt may have taken effect.
func hidesOutcome(err, earlier error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	reportsNoChange := ok && (e.Code == protocol.CodeBusy || e.Code == protocol.CodeUnavailable || e.Code == protocol.CodeInternal)
	return reportsNoChange && errors.Is(earlier, errNoResponse)
}

// forwardToLeader forwards the request and copies the response. ctx limits the time until the
// response starts. A large one may take longer, as long as it makes progress.
//
// The error is [ErrElsewhere] if no leader served the request, or an unknown outcome if one may
// have applied the change. earlier is the result of the attempts so far.
func (h *Handler) forwardToLeader(ctx context.Context, w http.ResponseWriter, r *http.Request, body []byte, requestID string, earlier error) error {
	if r.Context().Value(forwardedKey{}) == nil {
		return fmt.Errorf("%s needs the leader, but its route is not forwarded", r.URL.Path)
	}
	forwardCtx, cancel := context.WithCancel(r.Context())
	defer cancel()
	begun := context.AfterFunc(ctx, cancel)
	outcome := ErrElsewhere
	if requestID != "" {
		connected := func(httptrace.GotConnInfo) {
			if outcome == errNoResponse { // net/http resends the request, because its connection broke
				earlier = outcome
			}
			outcome = errNoResponse
		}
		forwardCtx = httptrace.WithClientTrace(forwardCtx, &httptrace.ClientTrace{GotConn: connected})
	}
	request := r.Clone(forwardCtx)
	request.Close = false // applies only to the client's own connection
	request.Body, request.ContentLength = http.NoBody, int64(len(body))
	if len(body) > 0 { // with any other empty body the length would be sent as unknown
		request.Body = io.NopCloser(bytes.NewReader(body))
	}
	// Credentials and a browser's origin headers are meant for this node.
	for _, name := range []string{"Authorization", "Connection", "Cookie", "Origin", "Sec-Fetch-Site"} {
		request.Header.Del(name)
	}
	h.forwardAuthor(r, request.Header)
	request.Header.Set(senderHeader, h.senderOf(r))
	if requestID != "" {
		request.Header.Set(requestIDHeader, requestID)
	}
	resp, err := h.forward(request)
	if err != nil {
		h.log.Debug("no response from the leader", "error", err)
		return outcome
	}
	defer resp.Body.Close()
	switch misdirected := resp.StatusCode == http.StatusMisdirectedRequest; {
	case misdirected && errors.Is(earlier, errNoResponse), hidesOutcome(&protocol.Error{Code: protocol.Code(resp.StatusCode)}, earlier):
		return earlier
	case resp.Header.Get(protocol.HeaderForgotten) != "" && errors.Is(earlier, errNoResponse):
		h.reject(w, earlier) // the client must not start over
		return nil
	case misdirected && requestID != "" && resp.Header.Get(unappliedHeader) == "":
		return errDeposed
	case misdirected:
		return ErrElsewhere
	case !begun(): // ctx is done, so the response would be truncated
		return outcome
	}
	for _, name := range relayedHeaders {
		if value := resp.Header.Get(name); value != "" {
			w.Header().Set(name, value)
		}
	}
	w.WriteHeader(resp.StatusCode)
	_, err = io.Copy(stall.NewWriter(w, stallTimeout), stall.NewReader(resp.Body, stallTimeout, cancel))
	if err != nil {
		panic(http.ErrAbortHandler) // closes the connection, so that the client notices that the response is incomplete
	}
	return nil
}
