// Package cluster is the wing that makes the nodes one store. Package membership decides who belongs
// to it, and health whether a node should serve. Writes pass proposer, and reads wait in reads.
// Packages backups, clients and replicas are tools for operators.
//
// It may import every other wing.
package cluster
