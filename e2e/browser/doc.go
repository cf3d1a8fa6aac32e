// Package browser tests a node's web UI in headless Chromium.
package browser
