package listener

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

func TestHintNamesTheProcessThatUsesThePort(t *testing.T) {
	defer func(before time.Duration) { searchTime = before }(searchTime)
	searchTime = -1 // the current process is found regardless of the time limit
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	address := l.Addr().String()
	if got := Hint(address, syscall.EADDRINUSE); got != " by this process" {
		t.Error(got)
	}
	searchTime = 30 * time.Second
	file, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	other := exec.Command("sleep", "60")
	other.ExtraFiles = []*os.File{file}
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	file.Close()
	l.Close()
	if got, want := Hint(address, syscall.EADDRINUSE), fmt.Sprintf(" by sleep (process %d)", other.Process.Pid); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	other.Process.Kill()
	other.Wait()
	if got := Hint(address, syscall.EADDRINUSE); got != "" {
		t.Error(got)
	}
}
