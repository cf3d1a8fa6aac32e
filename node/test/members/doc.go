// Package members tests cluster membership: bootstrapping, joining, removing and replacing nodes,
// address changes, and keeping the nodes of different clusters apart.
package members
