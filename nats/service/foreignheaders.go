package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/nats/protocol"
)

// streamHeaders are the headers with which a message asks a JetStream stream to do something,
// each with the header that has the same effect here, if there is one. Other headers of NATS are
// accepted: client libraries add some on their own (Nats-Msg-Id, tracing), and others only
// describe the origin of a message.
var streamHeaders = []struct{ prefix, here string }{
	{"Nats-TTL", protocol.HeaderTTL},
	{"Nats-Expected-", protocol.HeaderIfRev},
	{"Nats-Rollup", ""},
	{"Nats-Incr", ""},
	{"Nats-Schedule", ""},
	{"Nats-Batch-", ""},
}

// checkUnknownHeader returns an error if a client may rely on a header that the operation does
// not support: one for JetStream, or a misspelt one of ours. Known are the headers that the
// operation supports.
func checkUnknownHeader(name string, known []string) error {
	for _, s := range streamHeaders {
		if !hasPrefixFold(name, s.prefix) {
			continue
		}
		advice := "omit it"
		if slices.Contains(known, s.here) {
			advice = "use " + s.here
		}
		return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("header %q is for JetStream and has no effect here; %s", name, advice)}
	}
	if !looksLikeOurs(name) {
		return nil
	}
	advice := "omit it"
	if len(known) > 0 {
		advice = "it accepts " + strings.Join(known, ", ")
	}
	return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("header %q is not supported by this operation; %s", name, advice)}
}

// looksLikeOurs reports whether a header was probably meant for this service. That is the case
// if its letters begin with "kv", with any other characters between them, or if they are those
// of Kv-If-Rev or Kv-TTL without the prefix.
func looksLikeOurs(name string) bool {
	letters := lettersOf(name)
	if hasPrefixFold(name, requestHeaders) || strings.HasPrefix(letters, "kv") && letters != "kv" {
		return true
	}
	return letters != "" && (letters == lettersOf(protocol.HeaderIfRev)[len("kv"):] || letters == lettersOf(protocol.HeaderTTL)[len("kv"):])
}

// hasPrefixFold reports whether name begins with prefix, ignoring case and leading white space.
func hasPrefixFold(name, prefix string) bool {
	name = strings.TrimSpace(name)
	return len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
}

// lettersOf returns the ASCII letters of name, in lower case.
func lettersOf(name string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z':
			return r
		case 'A' <= r && r <= 'Z':
			return r - 'A' + 'a'
		}
		return -1
	}, name)
}
