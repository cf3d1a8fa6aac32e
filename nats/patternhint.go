package nats

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/network/hint"
)

// suggestPattern warns if the pattern of an empty mirror looks like a prefix, which is what
// [OpenSettings] takes, as do the watches of etcd and Consul.
func suggestPattern(ctx context.Context, source fanout.Source, pattern string, log *slog.Logger) {
	if advice := hint.Slash(pattern); advice != "" {
		log.Warn(fmt.Sprintf("no key matches %q%s", pattern, advice))
		return
	}
	if strings.ContainsAny(pattern, "*>") {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, min(time.Second, mirror.StartTimeoutFor(ctx)))
	defer cancel()
	if under := pattern + ".>"; hasKeys(ctx, source, under) {
		log.Warn(fmt.Sprintf("no key is named %q, but there are keys under it; to mirror those, use the pattern %q", pattern, under))
	}
}

// hasKeys reports whether any key is known to match pattern. A client reads only the start of the
// list.
func hasKeys(ctx context.Context, source fanout.Source, pattern string) bool {
	if c, ok := source.(*Client); ok {
		list, err := c.List(ctx, pattern, AnyNode())
		if err != nil {
			return false
		}
		defer list.Close()
		for _, err := range list.All() {
			return err == nil
		}
		return false
	}
	m, err := source.Mirror(ctx, pattern)
	if err != nil {
		return false
	}
	defer m.Close()
	return m.State().Len() > 0
}

// checkNoDocument returns an error if the prefix of pattern, or of a layer, has no keys under it in s,
// but is itself a key. That is where other libraries expect a whole document.
func checkNoDocument(source fanout.Source, pattern string, s *fanout.State) error {
	ctx, cancel := context.WithTimeout(hint.Suppress(context.Background()), time.Second)
	defer cancel()
	for _, pattern := range mirror.EmptyPatterns(s, pattern) {
		if key, ok := strings.CutSuffix(pattern, ".>"); ok && hasKeys(ctx, source, key) {
			return fmt.Errorf("%q is a key, but only the keys under it are loaded; delete it, and store the document with "+
				"watchcast import FILE --prefix %[1]s --typed", key)
		}
	}
	return nil
}
