package systemd

import (
	"fmt"
	"net"
	"os"
	"strconv"
)

// firstActivated is the first file descriptor passed by systemd; see sd_listen_fds(3).
const firstActivated = 3

// ActivatedSockets returns the sockets of a systemd socket unit, which stay open across restarts. A
// successor process inherits the variables but fails the LISTEN_PID check; it gets the sockets by handover.
func ActivatedSockets() ([]*net.TCPListener, error) {
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return nil, nil
	}
	count, err := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	if err != nil {
		return nil, fmt.Errorf("invalid LISTEN_FDS %q: expected an integer", os.Getenv("LISTEN_FDS"))
	}
	return tcpSockets(firstActivated, count)
}

// tcpSockets converts count descriptors, starting at first, to listeners and closes the descriptors.
func tcpSockets(first, count int) (sockets []*net.TCPListener, err error) {
	for fd := first; fd < first+count; fd++ {
		file := os.NewFile(uintptr(fd), "systemd socket")
		l, err := net.FileListener(file)
		file.Close()
		tcp, ok := l.(*net.TCPListener)
		if !ok {
			return nil, fmt.Errorf("socket %d of the systemd socket unit is not a TCP socket: use ListenStream= "+
				"with a port (%v)", fd-first+1, err)
		}
		sockets = append(sockets, tcp)
	}
	return sockets, nil
}

// IsActivated reports whether any of the sockets listens on the port of address.
func IsActivated(sockets []*net.TCPListener, address string) bool {
	_, port, _ := net.SplitHostPort(address)
	for _, s := range sockets {
		if strconv.Itoa(s.Addr().(*net.TCPAddr).Port) == port {
			return true
		}
	}
	return false
}
