// Package run implements the commands that supervise a program: run passes it keys as environment
// variables, hold keeps a key alive while it runs, and lock runs it under a distributed lock.
package run
