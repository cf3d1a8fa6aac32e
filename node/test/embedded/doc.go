// Package embedded tests what an application needs from a cluster whose nodes run inside its
// replicas.
package embedded
