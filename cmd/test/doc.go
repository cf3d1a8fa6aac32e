// Package test runs the node and its commands as real processes, and checks what survives kills,
// crashes, full disks and wrong configuration. Each file is named after the behavior it covers. The
// harness is in cmd/internal/clitest.
package test
