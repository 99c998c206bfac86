//go:build unix

package output

import (
	"os"
	"testing"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

func TestCancelOnClosedPipe(t *testing.T) {
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	cmd.SetOut(writer)
	stop := CancelOnClosedPipe(cmd)
	defer stop()
	if err := cmd.Context().Err(); err != nil {
		t.Errorf("with a reader: %v", err)
	}
	reader.Close()
	<-cmd.Context().Done()
}

func TestIsPipeClosed(t *testing.T) {
	for event, want := range map[int16]bool{unix.POLLERR: true, unix.POLLHUP: true, unix.POLLNVAL: false} {
		if got := isPipeClosed(event); got != want {
			t.Errorf("event %#x: got %t", event, got)
		}
	}
}
