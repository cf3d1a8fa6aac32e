//go:build !unix

package client

import "io"

func endWithReader(io.Writer) (stop func()) { return func() {} }

func surviving(w io.Writer) io.Writer { return w }

func unlessClosed(w io.Writer) io.Writer { return w }
