// Package planner finds, checks, prints and writes the changes that make the stored keys equal the
// entries of some files. import, deploy and restore --only share it.
package planner
