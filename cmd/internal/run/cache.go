package run

import (
	"log/slog"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/internal/lastgood"
)

// maxGoodSettings limits how many settings a cache remembers while changes follow each other within the probation.
const maxGoodSettings = 4

// settings are a state of the keys, and the variables that it yields.
type settings struct {
	keys      *follow.Keys
	variables []string
}

func (s settings) same(other settings) bool { return slices.Equal(s.variables, other.variables) }

// cache remembers the settings that the program has worked with, and keeps the latest in the file of --cache.
//
// Settings are saved as soon as the program seems to work, because the host may restart at any time. A program can also take
// a while to fail, so the earlier ones are remembered until the latest have passed their probation.
type cache struct {
	file   *lastgood.File
	good   []settings // oldest first
	proven bool       // good[0] has passed its probation
}

// openCache loads the file at path. It ignores keys that convert rejects, which another command may have saved.
func openCache(path, pattern string, convert func(*follow.Keys) (settings, error), log *slog.Logger) *cache {
	file, saved := lastgood.Open(path, pattern, log)
	c := &cache{file: file}
	if saved == nil {
		return c
	}
	if s, err := convert(&follow.Keys{Snapshot: *saved}); err != nil {
		log.Warn("ignoring the cache file", "path", path, "reason", err)
	} else {
		c.good, c.proven = []settings{s}, true
	}
	return c
}

// last returns the last good settings. Their keys are nil if there are none, or if c is nil.
func (c *cache) last() settings {
	if c == nil || len(c.good) == 0 {
		return settings{}
	}
	return c.good[len(c.good)-1]
}

// hasProven reports whether the same settings as s have passed their probation.
func (c *cache) hasProven(s settings) bool { return c.proven && c.good[0].same(s) }

// accept saves s as the last good settings. If they are proven, it forgets the earlier ones.
func (c *cache) accept(s settings, proven bool) {
	last := c.last()
	if s.keys != last.keys {
		c.file.Save(s.keys.State, s.keys.Cluster)
	}
	switch {
	case proven || c.hasProven(s):
		c.good, c.proven = []settings{s}, true
	case last.keys != nil && last.same(s):
		c.good[len(c.good)-1] = s
	case len(c.good) == maxGoodSettings:
		c.good = append(slices.Delete(c.good, 1, 2), s)
	default:
		c.good = append(c.good, s)
	}
}

// withdraw undoes the acceptance of s, unless they are proven. It returns the settings to use instead, if there are any.
func (c *cache) withdraw(s settings) (instead settings, ok bool) {
	if c.hasProven(s) {
		if len(c.good) > 1 { // the later ones were undone
			c.good = c.good[:1]
			c.file.Restore(&c.last().keys.Snapshot)
		}
		return settings{}, false
	}
	if n := len(c.good); n > 0 && c.last().same(s) {
		c.good = c.good[:n-1]
		if n > 1 {
			c.file.Restore(&c.last().keys.Snapshot)
		} else {
			c.file.Restore(new(lastgood.Snapshot))
		}
	}
	last := c.last()
	return last, last.keys != nil && !last.same(s)
}
