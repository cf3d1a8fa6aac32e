// Package clitest runs commands against real nodes in tests.
package clitest
