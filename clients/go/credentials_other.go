//go:build !unix

package highwater

import "io/fs"

// isPrivate accepts every file, because this system has no Unix permissions.
func isPrivate(fs.FileInfo) bool { return true }
