// Package history holds the cluster tests of key history, authors and reverts.
package history
