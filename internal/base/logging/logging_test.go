package logging

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

// TestLimit checks that one line of each kind passes in a period, with the number of suppressed
// lines, and that the number of kinds in memory is limited.
func TestLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := Limit(slog.New(slog.NewTextHandler(&out, nil)))
		lines := func() int { return strings.Count(out.String(), "\n") }

		for i := range 100 {
			log.Warn("a", "error", errors.New(fmt.Sprint(i)))
			log.Error("b")
		}
		if lines() != 2 {
			t.Fatalf("%d lines, want one for each kind:\n%s", lines(), &out)
		}
		time.Sleep(Period)
		log.Warn("a")
		if lines() != 3 || !strings.Contains(out.String(), "repeated=99") {
			t.Fatalf("want a third line with the number of suppressed ones:\n%s", &out)
		}
		for range 10 {
			log.Info("news")
		}
		if lines() != 13 {
			t.Fatalf("%d lines; lines at level info were suppressed", lines())
		}

		before := lines()
		for i := range 10 * maxKinds {
			log.Error(fmt.Sprint(i))
		}
		if got := lines() - before; got > maxKinds+1 {
			t.Fatalf("%d lines for many kinds, want at most %d", got, maxKinds+1)
		}
		time.Sleep(Period)
		for i := range 10 {
			log.Error(fmt.Sprint("later ", i))
		}
		if kinds := log.Handler().(*limiter).lines.kinds; len(kinds) > maxKinds+1 {
			t.Fatalf("%d kinds are kept, want at most %d", len(kinds), maxKinds+1)
		}
	})
}

// TestKinds checks that loggers with different attributes have different kinds, that attributes
// of a line make no difference, and that Kind takes precedence over the message.
func TestKinds(t *testing.T) {
	var out bytes.Buffer
	log := Limit(slog.New(slog.NewTextHandler(&out, nil)))
	for _, c := range []struct {
		name string
		say  func(i int)
		want int
	}{
		{"one logger", func(i int) { log.Warn("refused", "peer", i) }, 1},
		{"a logger each", func(i int) { log.With("peer", i).Warn("refused") }, 3},
		{"unlimited", func(i int) { Unlimited(log.With("peer", i)).Warn("refused") }, 9},
		{"a group each", func(i int) { log.WithGroup(fmt.Sprint(i)).Warn("refused") }, 3},
		{"a kind", func(i int) {
			log.WarnContext(Kind(context.Background(), "client"), fmt.Sprintf("client %d refused", i))
		}, 1},
	} {
		out.Reset()
		for i := range 9 {
			c.say(i % 3)
		}
		if lines := strings.Count(out.String(), "\n"); lines != c.want {
			t.Errorf("%s: %d lines, want %d:\n%s", c.name, lines, c.want, &out)
		}
	}
}

func TestDocumentedNumbers(t *testing.T) {
	documented.Open(t, "../../../docs/guide/monitoring.md").Says("at most once every ten seconds", Period, 10*time.Second)
}
