// Package http is the wing that serves HTTP clients. Package httpapi is the server with the admin
// routes, kvapi serves the keys, and page the web UI. Package usage finds the largest and the busiest
// prefixes, and writelog records who changed which key.
//
// It may import the wings raft and access, but not nats.
package http
