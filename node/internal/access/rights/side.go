package rights

import (
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
)

// anyToken stands for a token that no rule names. No rule can, because a space would end its
// subject.
const anyToken = "any token"

// side is the publish or subscribe rules of a user, in one spelling, for reasoning about whole
// patterns. The user chooses its queue group, so an allow entry counts whatever its group, and a
// deny entry only without one.
type side struct {
	name        string
	allow, deny []string
}

func newSide(name string, p *server.SubjectPermission) *side {
	s := &side{name: name}
	if p == nil || p.Allow == nil {
		s.allow = []string{">"}
	}
	if p == nil {
		return s
	}
	for _, entry := range p.Allow {
		subject, _ := splitQueue(entry)
		s.allow = append(s.allow, subject)
	}
	for _, entry := range p.Deny {
		if subject, queue := splitQueue(entry); queue == "" {
			s.deny = append(s.deny, subject)
		}
	}
	return s
}

// splitQueue returns the subject of a rule, with non-ASCII white space decoded, and its queue
// group.
func splitQueue(entry string) (subject, queue string) {
	subject, queue, _ = strings.Cut(strings.Join(strings.Fields(fanout.EscapeBlanks(entry)), " "), " ")
	return fanout.PlainBlanks(subject), queue
}

// reaches reports whether the rules permit any subject that matches a pattern. A deny rule that
// matches anyToken matches every token, so one subject of each length decides that.
func (s *side) reaches(pattern string) bool {
	longest := 0
	for _, denied := range s.deny {
		longest = max(longest, strings.Count(denied, ".")+1)
	}
	for _, allowed := range s.allow {
		common := intersect(allowed, pattern)
		if common == "" {
			continue
		}
		tokens := strings.Split(common, ".")
		open := tokens[len(tokens)-1] == ">"
		for i, token := range tokens {
			if token == "*" || token == ">" {
				tokens[i] = anyToken
			}
		}
		for {
			subject := strings.Join(tokens, ".")
			if !s.denies(subject) {
				return true
			}
			if !open || len(tokens) > longest {
				break
			}
			tokens = append(tokens, anyToken)
		}
	}
	return false
}

// covers reports whether the rules permit every subject that matches a pattern.
func (s *side) covers(pattern string) bool {
	return !s.denies(pattern) && slices.ContainsFunc(s.allow, func(allowed string) bool { return intersect(allowed, pattern) == pattern })
}

// denies reports whether a deny rule matches any subject that matches a pattern.
func (s *side) denies(pattern string) bool {
	return slices.ContainsFunc(s.deny, func(denied string) bool { return intersect(denied, pattern) != "" })
}

// intersect returns the pattern of the subjects that match both a and b, or "" if there are none.
func intersect(a, b string) string {
	x, y := strings.Split(a, "."), strings.Split(b, ".")
	for i := range min(len(x), len(y)) {
		switch {
		case x[i] == ">":
			return strings.Join(append(x[:i], y[i:]...), ".")
		case y[i] == ">":
			return strings.Join(x, ".")
		case x[i] == "*":
			x[i] = y[i]
		case y[i] != "*" && x[i] != y[i]:
			return ""
		}
	}
	if len(x) != len(y) {
		return ""
	}
	return strings.Join(x, ".")
}
