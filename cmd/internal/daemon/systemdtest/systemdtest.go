// Package systemdtest receives sd_notify(3) messages in tests.
package systemdtest

import (
	"net"
	"path/filepath"
	"testing"
)

// Listen points NOTIFY_SOCKET at a new socket and returns it.
func Listen(t *testing.T) *net.UnixConn {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	t.Setenv("NOTIFY_SOCKET", path)
	return conn
}

// Read returns the next message.
func Read(t *testing.T, from *net.UnixConn) string {
	t.Helper()
	message := make([]byte, 200)
	n, err := from.Read(message)
	if err != nil {
		t.Fatal(err)
	}
	return string(message[:n])
}
