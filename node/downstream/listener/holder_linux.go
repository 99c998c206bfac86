package listener

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// searchTime limits the search for a port's owner on machines with many processes. Tests increase it.
var searchTime = 200 * time.Millisecond

// processAt returns the process listening on a TCP port. pid is 0 if none is found; only root can see other
// users' processes. name is empty for the current process.
func processAt(port uint16) (name string, pid int) {
	sockets := make(map[string]bool)
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		addListening(sockets, table, port)
	}
	if len(sockets) == 0 {
		return "", 0
	}
	if holdsSocket("/proc/self", sockets) { // not subject to searchTime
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
		command, _ := os.ReadFile(process + "/comm") // empty if the process just exited
		fmt.Sscan(filepath.Base(process), &pid)
		return strings.TrimSpace(string(command)), pid
	}
	return "", 0
}

// addListening reads a /proc/net socket table and adds the sockets listening on port to sockets, keyed by their
// link targets in /proc/PID/fd.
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
			return // listening sockets come first; skip the many connections
		case strings.HasSuffix(fields[1], suffix):
			sockets["socket:["+fields[9]+"]"] = true
		}
	}
}

func holdsSocket(process string, sockets map[string]bool) bool {
	directory, err := os.Open(process + "/fd")
	if err != nil {
		return false // another user's process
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
