// Package request contains what the commands that send requests and exit have in common: their
// flags, writes of one revision, lookups of some keys, and the commands that they suggest.
package request
