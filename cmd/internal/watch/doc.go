// Package watch implements watchcast watch and the subscriber command. They print each change,
// print statistics, or run a command for each change.
package watch
