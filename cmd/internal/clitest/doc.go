// Package clitest is the harness for tests of the commands. [Start] runs a command inside the test
// process, which is cheap. [StartProcess] and [StartCluster] run the test binary as the program,
// for tests that need signals, environment variables or a crash; see [RunAsProgram].
package clitest
