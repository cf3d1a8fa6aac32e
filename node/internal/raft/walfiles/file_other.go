//go:build !linux

package walfiles

import (
	"os"

	"github.com/hashicorp/raft-wal/types"
)

func withDataSync(file types.WritableFile, _ int64) types.WritableFile { return file }

func dropCache(string) error { return nil }

func writtenSize(_ *os.File, size int64) int64 { return size }

func shrinkDeleted(*os.File) {}
