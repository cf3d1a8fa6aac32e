// Package backup tests on-demand and scheduled backups, and restores, including during node and
// network failures.
package backup
