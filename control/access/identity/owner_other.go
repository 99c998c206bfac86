//go:build !unix

package identity

import "os"

// keepOwner is a no-op outside Unix.
func keepOwner(string, os.FileInfo) error { return nil }
