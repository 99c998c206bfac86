package handover

import (
	"fmt"
	"os"
	"strconv"
)

// StandardError returns the descriptor of the real standard error, or -1 if it is closed. Until ReleaseOutput is
// called, descriptor 2 is a pipe to the old process. StandardError must be called before Predecessor.
func StandardError() int {
	if _, ok := os.LookupEnv(environment); ok {
		return standardError
	}
	fd, err := Descriptor(os.Stderr) // Fd would make it blocking
	if err != nil {
		return -1
	}
	return fd
}

// Predecessor returns the connection to the process being replaced, or nil if there is none or it has exited.
// program is this binary's version. Predecessor must be called once, before starting any child process.
func Predecessor(program string) (*Conn, error) {
	value, ok := os.LookupEnv(environment)
	if !ok {
		return nil, nil
	}
	os.Unsetenv(environment)
	fd, err := strconv.Atoi(value)
	if err != nil || fd != connection {
		return nil, fmt.Errorf("%s=%q is reserved for internal use: unset it", environment, value)
	}
	c, err := newConn(os.NewFile(uintptr(fd), "predecessor"))
	if err != nil {
		return nil, fmt.Errorf("%s is reserved for internal use: unset it", environment)
	}
	if err := c.Send(helloKind, hello{Versions: []int{Version}, Program: program}); err != nil {
		c.Close()
		return nil, ReleaseOutput() // the old process has exited, so start normally
	}
	return c, nil
}
