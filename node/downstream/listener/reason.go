package listener

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"syscall"
)

// Reason describes an error of Bind for address, such as "address already in use by nginx (process 812)", and what to do about it.
func Reason(address string, err error) string {
	var errno syscall.Errno
	var lookup *net.DNSError
	var malformed *net.AddrError
	switch {
	case errors.As(err, &errno):
		return errno.Error() + Hint(address, err)
	case errors.As(err, &lookup):
		return lookup.Err
	case errors.As(err, &malformed):
		return malformed.Err
	}
	return err.Error()
}

// Hint returns what can be added to an error about listening on address: the process that uses the port, or how to get the right to
// listen there. It begins with a separator, and is empty if there is nothing to add.
func Hint(address string, err error) string {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return holder(address)
	case errors.Is(err, syscall.EACCES):
		return privilegeAdvice(address)
	}
	return ""
}

// holder returns " by NAME (process ID)" for the process that listens on address, or "" if the system does not say.
func holder(address string) string {
	_, text, _ := net.SplitHostPort(address)
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return ""
	}
	switch name, pid := processAt(uint16(port)); pid {
	case 0:
		return ""
	case os.Getpid():
		return " by this process"
	default:
		return fmt.Sprintf(" by %s (process %d)", name, pid)
	}
}

func privilegeAdvice(address string) string {
	_, port, _ := net.SplitHostPort(address)
	if number, err := strconv.Atoi(port); err != nil || number >= 1024 {
		return ""
	}
	program, err := os.Executable()
	if err != nil {
		program = "pyserve"
	}
	return fmt.Sprintf(": ports below 1024 need a privilege; run setcap cap_net_bind_service=+ep %s, or sysctl net.ipv4.ip_unprivileged_port_start=%s, or in a container map the port to a higher one",
		program, port)
}
