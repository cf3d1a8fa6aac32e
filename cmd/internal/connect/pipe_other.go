//go:build !unix

package connect

import "io"

func ExitWithReader(io.Writer) (stop func()) { return func() {} }

func WithoutSIGPIPE(w io.Writer) io.Writer { return w }

func UnlessClosed(w io.Writer) io.Writer { return w }
