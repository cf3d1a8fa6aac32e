//go:build !linux

package main

// fanoutMeasures need epoll and /proc.
var fanoutMeasures []*measure
