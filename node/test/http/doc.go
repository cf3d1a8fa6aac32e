// Package http tests the HTTP API of a node: keys, watches, members, status, metrics, CORS and
// limits.
package http
