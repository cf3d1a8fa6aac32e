package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// print prints the results as a Markdown table with the median and range for each store that has
// any. Below it, it prints each goal with the median and range of the rounds' ratios.
func (c comparison) print(w io.Writer, results []result) error {
	found := make(map[string]result)
	for _, r := range results {
		found[r.Name] = r
	}
	stores := slices.DeleteFunc(slices.Clone(c.stores), func(s *store) bool {
		return s.name != watchcast.name && !slices.ContainsFunc(results, func(r result) bool { return r.Rounds[s.name] != nil })
	})
	rows := [][]string{{c.title}}
	for _, s := range stores {
		rows = append(rows, []string{s.name})
	}
	var goals strings.Builder
	for _, t := range c.trials {
		for _, col := range t.columns {
			r, ok := found[c.figure(col)]
			if !ok {
				continue
			}
			samples := map[string][]float64{watchcast.name: r.Samples}
			maps.Copy(samples, r.Rounds)
			rows[0] = append(rows[0], col.title)
			for i, s := range stores {
				cell := ""
				if v := samples[s.name]; len(v) > 0 {
					cell = summary(v)
				}
				rows[i+1] = append(rows[i+1], cell)
			}
			for _, g := range col.goalsAmong(stores) {
				pass, reached := "miss", "no value"
				if g.met(samples) {
					pass = "ok"
				}
				if v := g.reached(samples); v != nil {
					reached = summary(v)
				}
				fmt.Fprintf(&goals, "%-4s  %s: %s %s%s, goal %v\n", pass, r.Name, g.of.name, reached, g.relativeTo(), g.goal)
			}
		}
	}
	_, err := fmt.Fprintf(w, "%s\n%s\n", markdown(rows), goals.String())
	return err
}

// summary returns the median of the samples, and their range if they differ.
func summary(samples []float64) string {
	low, high := short(slices.Min(samples)), short(slices.Max(samples))
	if low == high {
		return low
	}
	return fmt.Sprintf("%s (%s..%s)", short(median(samples)), low, high)
}

// markdown returns a Markdown table with aligned columns. The first row is the header.
func markdown(rows [][]string) string {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	var text strings.Builder
	for n, row := range rows {
		fmt.Fprintf(&text, "| %-*s |", widths[0], row[0])
		for i, cell := range row[1:] {
			fmt.Fprintf(&text, " %*s |", widths[i+1], cell)
		}
		text.WriteString("\n")
		if n == 0 {
			text.WriteString("|" + strings.Repeat("-", widths[0]+2) + "|")
			for _, width := range widths[1:] {
				text.WriteString(strings.Repeat("-", width+1) + ":|")
			}
			text.WriteString("\n")
		}
	}
	return text.String()
}
