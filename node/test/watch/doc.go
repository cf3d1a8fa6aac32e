// Package watch tests what watchers and subscribers receive: every change in order, no delay caused
// by a slow consumer, and recovery from lost messages and network faults.
package watch
