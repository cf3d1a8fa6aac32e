// Package degraded tests a cluster in which nodes half work: a disk hangs, or only some links do.
// Every fault (faults_test.go) and pairs of faults (pairs_test.go) run against every kind of client
// (clients_test.go).
//
// The nodes run in one process. Package e2e repeats some faults in the kernel, with the commands
// and with Python and JavaScript.
package degraded
