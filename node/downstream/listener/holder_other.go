//go:build !linux

package listener

// processAt returns 0 because the lookup is not supported on this platform.
func processAt(uint16) (name string, pid int) { return "", 0 }
