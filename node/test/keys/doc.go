// Package keys tests reads and writes: put, get, delete, batches, lists, TTLs and retries, through
// the Go API, the Go client and plain NATS requests.
package keys
