// Package test checks flagprovider and koanfprovider against real clusters, and runs the programs
// of docs/guide/integrations.md.
package test
