// Package narrow lets a command limit a list or a catch-up to some of the keys that its pattern matches. The request keeps
// the subject of that pattern, so it needs the same permission as without the limit.
package narrow

import "context"

type key struct{}

// To returns a context that limits Client.List and Client.Since to patterns, which must be within the pattern of the call.
// Releases 0.1 and 0.2 reject more than one as a bad request.
func To(ctx context.Context, patterns []string) context.Context {
	return context.WithValue(ctx, key{}, patterns)
}

// Patterns returns the patterns that were passed to [To], or nil.
func Patterns(ctx context.Context) []string {
	patterns, _ := ctx.Value(key{}).([]string)
	return patterns
}
