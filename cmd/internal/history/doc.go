// Package history implements the commands history and revert.
package history
