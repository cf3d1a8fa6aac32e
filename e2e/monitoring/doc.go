// Package monitoring checks the dashboard and the alert rules in deploy/ against the metrics of
// running nodes.
package monitoring
