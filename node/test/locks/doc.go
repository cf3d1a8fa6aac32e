// Package locks tests package nats/lock against a cluster: mutual exclusion, leases and fencing.
package locks
