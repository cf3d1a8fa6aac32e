// Package narrow lets a command limit a list or a catch-up to some of the keys that its pattern matches. The request keeps
// the subject of that pattern, so it needs the same permission as without the limit.
package narrow

import "strings"

// Patterns has one pattern on each line, as in a request. The options of a read embed it, so that [To] can set it.
type Patterns string

func (p *Patterns) set(to Patterns) { *p = to }

// To returns a nats.ReadOption that limits Client.List and Client.Since to patterns, which must be within the pattern of
// the call. Releases 0.1 and 0.2 reject more than one as a bad request.
func To[Option ~func(O), O interface{ set(Patterns) }](patterns []string) Option {
	return func(o O) { o.set(Patterns(strings.Join(patterns, "\n"))) }
}
