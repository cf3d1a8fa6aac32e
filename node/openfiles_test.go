package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestOpenFileShares: under any limit that a node accepts, the connections leave enough files for
// the node itself.
func TestOpenFileShares(t *testing.T) {
	for _, c := range []struct {
		name     string
		config   Config
		least    int
		segments int
	}{
		{"defaults", Config{}, 128, 0},
		{"in memory", Config{InMemory: true, MaxLogBytes: 1 << 40}, 128, 0},
		{"a long log", Config{MaxLogBytes: 64 << 30}, 128 + 2*(1536-8), 1536 - 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.config.defaults()
			if _, err := c.config.share(c.least - 1); !errors.Is(err, ErrOpenFiles) || !strings.Contains(err.Error(), fmt.Sprint("needs ", c.least, " or more")) {
				t.Errorf("one file less: %v", err)
			}
			for files := c.least; files < 1<<21; files += 1 + files/100 {
				s, err := c.config.share(files)
				if err != nil {
					t.Fatal(err)
				}
				if own := files - s.clients - s.http - s.raft.Strangers; s.clients < 16 || s.http < 16 || s.raft.Strangers < 16 || own < max(64, files/8)+c.segments || own-s.raft.Reserved-s.raft.Relayed < 64+c.segments {
					t.Fatalf("with %d open files, the shares are %+v and %d remain for the node; want each above its minimum", files, s, own)
				}
			}
		})
	}
	c := Config{MaxLogBytes: 1<<63 - 1}
	if _, err := c.share(1 << 20); !errors.Is(err, ErrOpenFiles) {
		t.Errorf("share with an unbounded log = %v, want ErrOpenFiles", err)
	}
}

// TestAdviceAboutOpenFiles: a node advises raising the open-file limit only if that allows more
// HTTP watches.
func TestAdviceAboutOpenFiles(t *testing.T) {
	for _, c := range []Config{{}, {MaxClients: 60_000}} {
		c.defaults()
		most, _ := c.share(1 << 30)
		for files := 128; files < 1<<21; files += 1 + files/100 {
			if s, _ := c.share(files); s.fewFiles() != (s.http < most.http) {
				t.Fatalf("with %d open files, fewFiles() = %v, but they allow %d of %d connections", files, s.fewFiles(), s.http, most.http)
			}
		}
	}
}
