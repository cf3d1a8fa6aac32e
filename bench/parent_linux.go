package main

import "syscall"

// dieWithParent keeps a node from outliving a benchmark that was killed.
func dieWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
