//go:build !unix

package main

func flushDisks() {}
