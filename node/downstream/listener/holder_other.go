//go:build !linux

package listener

// processAt returns 0: the system does not say which process listens on a port.
func processAt(uint16) (name string, pid int) { return "", 0 }
