// Package test checks flagprovider and koanfprovider against real clusters, and runs the programs
// of docs/integrations.md.
package test
