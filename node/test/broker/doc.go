// Package broker tests a node with its NATS servers, embedded or external: routes, logins, limits,
// and topologies such as leaf nodes and superclusters.
package broker
