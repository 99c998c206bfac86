//go:build !linux

package handover

import (
	"errors"
	"os"
	"syscall"
)

func socketPair() (ours, theirs *os.File, err error) {
	return nil, nil, errors.New("handover requires Linux")
}

// ReleaseOutput does nothing, because handover is not supported on this system.
func ReleaseOutput() error { return nil }

// sibling and awaitPeerClose are never called, since there is no socketPair.
func sibling() *syscall.SysProcAttr { return nil }
func (*Conn) awaitPeerClose()       {}
