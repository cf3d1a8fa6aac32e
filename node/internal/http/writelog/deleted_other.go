//go:build !unix

package writelog

import "os"

// isDeleted returns false, because Windows does not delete an open file.
func isDeleted(*os.File) bool { return false }
