package protocol

import (
	"fmt"
	"slices"
	"strings"
)

// Rights are the key prefixes of a user with keys, in subject form. The prefix > covers every key,
// and Read includes Write.
type Rights struct {
	Read  []string `json:"read"`
	Write []string `json:"write"`
}

// Rights returns the subject on which a user with keys requests its own [Rights], as JSON. The
// reply subject identifies the user, so it must be in the user's [PrivateInbox].
func (s Subjects) Rights() string { return s.kvRoot() + ".rights" }

// Explain describes what the user may do, in place of a denied subject. It returns "" unless the
// subject is that of a request for keys or of a watch, or if the rights cover it and so cannot be
// the reason.
func (r Rights) Explain(s Subjects, denied string) string {
	verb, prefixes := "read", r.Read
	keys, isWatch := strings.CutPrefix(denied, s.watchRoot()+".")
	if !isWatch {
		request, _ := strings.CutPrefix(denied, s.kvRoot()+".")
		var op string
		op, keys, _ = strings.Cut(strings.TrimPrefix(request, "stale."), ".")
		switch op {
		case "get", "list", "since":
		case "put", "delete", "renew", "batch":
			verb, prefixes = "write", r.Write
		default:
			return ""
		}
	}
	const shown = 10
	switch n := len(prefixes); {
	case slices.ContainsFunc(prefixes, func(prefix string) bool { return prefix == ">" || under(keys, prefix) }):
		return ""
	case n == 0:
		return fmt.Sprintf("you may not %s any keys", verb)
	case n > shown:
		prefixes = append(prefixes[:shown:shown], fmt.Sprint(n-shown, " more"))
	}
	list, last := prefixes[0], len(prefixes)-1
	if last > 0 {
		list = strings.Join(prefixes[:last], ", ") + " and " + prefixes[last]
	}
	return fmt.Sprintf("you may %s only under %s", verb, list)
}
