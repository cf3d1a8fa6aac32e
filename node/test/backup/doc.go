// Package backup tests taking backups, on request and on a schedule, and restoring them, also while
// nodes or the network fail.
package backup
