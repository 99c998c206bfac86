//go:build !linux

package files

import (
	"hash/crc64"
	"io/fs"
)

// versionOf identifies a file by its path, since inode numbers are not portable.
func versionOf(path string, info fs.FileInfo) version {
	name := crc64.Checksum([]byte(path), crc64.MakeTable(crc64.ECMA))
	return version{inode: name, size: info.Size(), modified: info.ModTime().UnixNano()}
}
