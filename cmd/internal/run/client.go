package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

// Reload makes the process that uses dataDir apply its config, and prints the progress. It returns
// [report.ErrNegative] if the config is invalid, refused or rolled back.
func Reload(ctx context.Context, dataDir string, o ReloadOptions, stdout, stderr io.Writer) error {
	dirs := Options{DataDir: dataDir}
	for deadline := time.Now().Add(availabilityTimeout); ; {
		// A process opens the socket before the store, and closes it afterwards.
		pid := storeOwner(dirs.ControlDir())
		var conn net.Conn
		err := withSocketPath(dirs.NodeDir(), func(path string) (err error) {
			conn, err = net.Dial("unix", path)
			return err
		})

		switch {
		case err == nil:
			defer conn.Close()
			return followReload(ctx, conn, o, stdout, stderr)
		case errors.Is(err, fs.ErrPermission):
			return fmt.Errorf("no access to --data-dir %s; run the command as its owner or as root", dataDir)
		case !isLocked(filepath.Join(dirs.NodeDir(), "lock")):
			return fmt.Errorf("no pyserve run is using --data-dir %s; start it, or pass its --data-dir",
				dataDir)
		case pid != 0 && pid == storeOwner(dirs.ControlDir()):
			return signalReload(pid, stderr)
		case time.Now().After(deadline):
			return fmt.Errorf("the process that uses --data-dir %s does not respond; send it SIGHUP: %w", dataDir, err)
		}
		if err := backoff.Sleep(ctx, 10*pollInterval); err != nil {
			return err
		}
	}
}

func followReload(ctx context.Context, conn net.Conn, o ReloadOptions, stdout, stderr io.Writer) error {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := json.NewEncoder(conn).Encode(o); err != nil {
		return fmt.Errorf("cannot request a reload: %w", err)
	}

	for decoder := json.NewDecoder(conn); ; {
		var event reloadEvent
		err := decoder.Decode(&event)
		io.WriteString(stdout, event.Stdout)
		io.WriteString(stderr, event.Stderr)

		switch {
		case ctx.Err() != nil:
			return errors.New("interrupted; the reload continues: see pyservectl status")
		case err != nil:
			return fmt.Errorf("lost the connection to pyserve run (%w); check the result with pyservectl status", err)
		case event.Refused:
			return report.ErrNegative
		case event.Error != "":
			return errors.New(event.Error)
		case event.Done:
			return nil
		}
	}
}

// signalReload reloads a process that has no socket.
func signalReload(pid int, stderr io.Writer) error {
	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		return fmt.Errorf("cannot send SIGHUP to process %d: %w", pid, err)
	}
	fmt.Fprintf(stderr, "sent SIGHUP to process %d, which has no reload socket, as in release 0.4.0; "+
		"--yes has no effect, and pyservectl status shows the result\n", pid)
	return nil
}

// storeOwner returns the process ID of the pyserve run that has the store open, or 0.
func storeOwner(controlDir string) (pid int) {
	lock := filepath.Join(controlDir, "store", "lock")
	data, readErr := os.ReadFile(lock)
	info, statErr := os.Stat(lock)
	_, attemptErr := os.Stat(filepath.Join(controlDir, attemptFile)) // pyserve control writes none
	_, scanErr := fmt.Sscanf(string(data), "pid %d", &pid)
	if errors.Join(readErr, statErr, attemptErr, scanErr) != nil || pid <= 0 {
		return 0
	}

	// In another PID namespace, the number means another process. Linux lists the holders of locks.
	locks, err := os.ReadFile("/proc/locks")
	holder := regexp.MustCompile(fmt.Sprintf(`WRITE +%d +\w+:\w+:%d `, pid, info.Sys().(*syscall.Stat_t).Ino))
	if err == nil && holder.Match(locks) || err != nil && isLocked(lock) {
		return pid
	}
	return 0
}

// isLocked reports whether a process holds an exclusive lock on a file.
func isLocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}
