package handover

import (
	"fmt"
	"os"
	"strconv"
)

// StandardError returns the descriptor of the standard error that this process has in the end. Before ReleaseOutput, descriptor 2 leads to the
// old process. It must be called before Predecessor. -1: it is closed.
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

// Predecessor returns the connection to the process that this one replaces, or nil if there is none or it has ended. program is the version of this
// program. It must be called once, before the process starts others.
func Predecessor(program string) (*Conn, error) {
	value, ok := os.LookupEnv(environment)
	if !ok {
		return nil, nil
	}
	os.Unsetenv(environment)
	fd, err := strconv.Atoi(value)
	if err != nil || fd != connection {
		return nil, fmt.Errorf("%s is set to %q, which only pyserve does itself: unset it", environment, value)
	}
	c, err := newConn(os.NewFile(uintptr(fd), "predecessor"))
	if err != nil {
		return nil, fmt.Errorf("%s is set, which only pyserve does itself: unset it", environment)
	}
	if err := c.Send(helloKind, hello{Versions: []int{Version}, Program: program}); err != nil {
		c.Close()
		return nil, ReleaseOutput() // the old process has ended, so this one starts as usual
	}
	return c, nil
}
