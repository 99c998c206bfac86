package listener

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// searchTime limits the search for the process that holds a port: a machine may have very many. Longer in a test.
var searchTime = 200 * time.Millisecond

// processAt returns the process that listens on a TCP port. The id is 0 if it is not found: the kernel shows only processes of the same
// user, except to root. This process has no name.
func processAt(port uint16) (name string, pid int) {
	sockets := make(map[string]bool)
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		addListening(sockets, table, port)
	}
	if len(sockets) == 0 {
		return "", 0
	}
	if holdsSocket("/proc/self", sockets) { // without a limit, since it is one process
		return "", os.Getpid()
	}
	end := time.Now().Add(searchTime)
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		if time.Now().After(end) {
			break
		}
		if !holdsSocket(process, sockets) {
			continue
		}
		command, _ := os.ReadFile(process + "/comm") // empty if the process has just ended
		fmt.Sscan(filepath.Base(process), &pid)
		return strings.TrimSpace(string(command)), pid
	}
	return "", 0
}

// addListening adds the sockets that listen on a port, in the form that /proc/PID/fd has.
func addListening(sockets map[string]bool, table string, port uint16) {
	f, err := os.Open(table)
	if err != nil {
		return
	}
	defer f.Close()
	const listening = "0A"
	suffix := fmt.Sprintf(":%04X", port)
	for lines := bufio.NewScanner(f); lines.Scan(); {
		// sl local_address rem_address st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
		fields := strings.Fields(lines.Text())
		switch {
		case len(fields) < 10 || fields[0] == "sl":
		case fields[3] != listening:
			return // connections follow, of which there may be very many
		case strings.HasSuffix(fields[1], suffix):
			sockets["socket:["+fields[9]+"]"] = true
		}
	}
}

func holdsSocket(process string, sockets map[string]bool) bool {
	directory, err := os.Open(process + "/fd")
	if err != nil {
		return false // of another user
	}
	defer directory.Close()
	names, _ := directory.Readdirnames(-1)
	for _, name := range names {
		if target, err := os.Readlink(directory.Name() + "/" + name); err == nil && sockets[target] {
			return true
		}
	}
	return false
}
