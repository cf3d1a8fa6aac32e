// Package degraded tests a cluster in which one node half works: its disk hangs, or only some of its links do. Every
// fault (faults_test.go) runs against every kind of client (clients_test.go).
//
// The nodes run in one process. Package e2e repeats some faults in the kernel, with the commands and with Python and
// JavaScript.
package degraded
