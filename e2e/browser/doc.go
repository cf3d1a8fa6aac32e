// Package browser tests a node's web UI and clients in headless Chromium and Firefox.
package browser
