// Package show turns keys, values, diffs and progress into text for people and scripts.
package show
