// Command plot draws the plot of docs/performance.md from the JSON output of fleet-latency.
//
//	go run -C bench . --json fleet-latency | go run -C bench ./plot ../docs
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// result has the fields of a line of the benchmark's output that the plot needs.
type result struct {
	Name    string
	Samples []float64            // of Watchcast with its Go client
	Rounds  map[string][]float64 // of the other stores
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: go run -C bench . --json fleet-latency | go run -C bench ./plot DIR")
		os.Exit(2)
	}
	if err := run(os.Stdin, os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "plot:", err)
		os.Exit(1)
	}
}

// run writes the plot to dir.
func run(input io.Reader, dir string) error {
	var results []result
	for lines := json.NewDecoder(input); ; {
		var r result
		if err := lines.Decode(&r); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return fmt.Errorf("the input is not the output of bench --json: %w", err)
		}
		results = append(results, r)
	}
	svg, err := latency.draw(results)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, latency.file), svg, 0o644)
}
