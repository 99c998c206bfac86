package listener

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"syscall"
)

// Reason describes a Bind error for the operator, such as "address already in use by nginx (process 812)".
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

// Hint returns a suffix for a listen error that names the process using the port or explains how to get
// permission to bind it. The result starts with a separator, or is empty.
func Hint(address string, err error) string {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return holder(address)
	case errors.Is(err, syscall.EACCES):
		return privilegeAdvice(address)
	}
	return ""
}

// holder returns " by NAME (process ID)" for the process listening on address, or "" if it is unknown.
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
	return fmt.Sprintf(": ports below 1024 require privileges; run setcap cap_net_bind_service=+ep %s, "+
		"or sysctl net.ipv4.ip_unprivileged_port_start=%s, or in a container map the port to a higher one",
		program, port)
}
