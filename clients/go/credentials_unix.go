//go:build unix

package highwater

import (
	"io/fs"
	"syscall"
)

// isPrivate reports whether other users have no access to a file. A file that root owns may be
// readable by its group, which is how Kubernetes and systemd provide secrets.
func isPrivate(info fs.FileInfo) bool {
	if status, ok := info.Sys().(*syscall.Stat_t); ok && status.Uid == 0 {
		return info.Mode()&0o037 == 0
	}
	return info.Mode()&0o077 == 0
}
