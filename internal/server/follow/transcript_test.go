package follow_test

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aymanbagabas/go-udiff"

	"github.com/watchcast/watchcast/fsm"
)

var update = flag.Bool("update", false, "rewrite the transcripts")

// TestTranscripts plays the files in testdata. After each command, the indented lines are what the
// clients have received by the time that everything waits. The commands are:
//
//	write CHANGE...        one revision; a change is KEY=VALUE, KEY=LETTER*COUNT, or -KEY for a delete
//	before-watch CHANGE... the same, just before the next watcher is registered
//	purge KEY              drops the key's history
//	loop NAME PATTERN,... [stale] [prev] [max=BYTES] [wait=TIME] [position=TEXT]
//	send NAME...           the next request of each loop
//	sleep TIME
//	partition, heal        whether the node can prove that it is current
//	fall-behind            the node reports that it is stale
//	proof-time TIME        how long that takes
//	stop                   stops both servers
//	work                   prints the reads and proofs since the last such command
//	stats                  prints the hub's counts
//
// The ring holds 16 events, and the history four versions of a key.
func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("there are no transcripts:", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			var got string
			synctest.Test(t, func(t *testing.T) { got = play(t, string(want)) })
			if *update {
				err = os.WriteFile(file, []byte(got), 0o644)
			} else if diff := udiff.Unified("want", "got", string(want), got); diff != "" {
				t.Errorf("%s differs; if that is intended, pass -update:\n%s", file, diff)
			}
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// player runs the commands of a transcript.
type player struct {
	*world
	loops map[string]*loop
	out   strings.Builder
}

func play(t *testing.T, transcript string) string {
	p := &player{world: newWorld(t, 16, 1<<20), loops: make(map[string]*loop)}
	for line := range strings.Lines(transcript) {
		if strings.HasPrefix(line, " ") {
			continue
		}
		p.out.WriteString(line)
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			p.run(words[0], words[1:])
		}
		synctest.Wait()
		for _, name := range slices.Sorted(maps.Keys(p.loops)) {
			for l := p.loops[name]; len(l.replies) > 0; {
				fmt.Fprintf(&p.out, "  %s: %v\n", name, l.accept(<-l.replies))
			}
		}
	}
	return p.out.String()
}

func (p *player) run(command string, args []string) {
	switch command {
	case "write":
		p.write(args)
	case "before-watch":
		p.beforeWatch.Store(new(func() { p.write(args) }))
	case "purge":
		p.apply(fsm.Command{Op: fsm.CommandPurgeHistory, Key: args[0]})
	case "loop":
		p.loops[args[0]] = p.newLoop(args[1], args[2:])
	case "send":
		for _, name := range args {
			p.loops[name].send()
			synctest.Wait()
		}
	case "sleep":
		time.Sleep(p.duration(args[0]))
	case "partition", "heal":
		p.partitioned.Store(command == "partition")
	case "fall-behind":
		p.registry.SetStale(errors.New("behind"))
		p.hub.Recheck()
	case "proof-time":
		p.proofTime.Store(int64(p.duration(args[0])))
	case "stop":
		p.leader.Stop()
		p.replica.Stop()
	case "work":
		fmt.Fprintf(&p.out, "  reads: %d, proofs: %d\n", p.reads.Swap(0), p.proofs.Swap(0))
	case "stats":
		fmt.Fprintf(&p.out, "  %+v\n", p.hub.Stats())
	default:
		p.t.Fatalf("unknown command %q", command)
	}
}

func (p *player) write(changes []string) {
	batch := fsm.Command{Op: fsm.CommandBatch}
	for _, change := range changes {
		key, value, isPut := strings.Cut(change, "=")
		if letter, count, repeated := strings.Cut(value, "*"); repeated {
			value = strings.Repeat(letter, p.number(count))
		}
		c := fsm.Command{Op: fsm.CommandPut, Key: key, Value: []byte(value)}
		if !isPut {
			c = fsm.Command{Op: fsm.CommandDelete, Key: key[1:]}
		}
		batch.Batch = append(batch.Batch, c)
	}
	p.apply(batch)
}

func (p *player) newLoop(patterns string, options []string) *loop {
	l := newLoop(p.leader, strings.ReplaceAll(patterns, ",", "\n"))
	for _, option := range options {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "stale":
			l.server = p.replica
		case "prev":
			l.request.Prev = true
		case "max":
			l.request.MaxBytes = p.number(value)
		case "wait":
			l.request.Wait = p.duration(value)
		case "position":
			l.request.Position = value
		default:
			p.t.Fatalf("unknown option %q", option)
		}
	}
	return l
}

func (p *player) number(text string) int {
	n, err := strconv.Atoi(text)
	if err != nil {
		p.t.Fatal(err)
	}
	return n
}

func (p *player) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		p.t.Fatal(err)
	}
	return d
}
