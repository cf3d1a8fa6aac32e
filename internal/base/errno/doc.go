// Package errno defines the socket and disk errors whose numbers differ on Windows. There,
// constants such as [syscall.ECONNREFUSED] compile, but no system call returns them.
package errno
