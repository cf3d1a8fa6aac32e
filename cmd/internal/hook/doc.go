// Package hook runs the command that watch and sync start after a change.
package hook
