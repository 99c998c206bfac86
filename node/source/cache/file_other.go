//go:build !linux

package cache

import (
	"errors"
	"os"
)

// maxMemoryFiles returns 0, because only Linux has memory files.
func maxMemoryFiles() int { return 0 }

func createMemoryFile([]byte) (*os.File, []byte, error) { return nil, nil, errors.ErrUnsupported }

func closeMemoryFile(*os.File, []byte) {}
