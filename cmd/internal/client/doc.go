// Package client has the commands that connect to a cluster over NATS.
package client
