//go:build !unix

package identity

import "os"

// keepOwner does nothing: root, which writes files of other users, is of Unix alone.
func keepOwner(string, os.FileInfo) error { return nil }
