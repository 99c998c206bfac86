package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestReloadRelaysOutputAndResult(t *testing.T) {
	dataDir := t.TempDir()
	if _, err := os.Stat("/proc/self/fd"); err == nil {
		dataDir = filepath.Join(dataDir, strings.Repeat("d", maxSocketPath))
	} else {
		t.Chdir(dataDir)
		dataDir = "."
	}
	nodeDir := Options{DataDir: dataDir}.NodeDir()
	if err := errors.Join(os.MkdirAll(nodeDir, 0o700),
		os.WriteFile(filepath.Join(nodeDir, socketFile), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	l, err := listenForReloads(nodeDir)
	if err != nil {
		t.Fatal(err)
	}
	stop := daemon.RunInBackground(func(ctx context.Context) {
		serveReloads(ctx, l, nodeDir, func(_ context.Context, r *request) error {
			fmt.Fprint(r.stdout, "out")
			fmt.Fprint(r.stderr, "err")
			switch {
			case r.Yes:
				return nil
			case r.Detach:
				return errors.New("no leader")
			}
			return report.ErrNegative
		})
	})

	for o, want := range map[ReloadOptions]string{
		{}: "out err negative result", {Yes: true}: "out err <nil>", {Detach: true}: "out err no leader",
	} {
		var stdout, stderr strings.Builder
		err := Reload(t.Context(), dataDir, o, &stdout, &stderr)
		if got := fmt.Sprintf("%s %s %v", &stdout, &stderr, err); got != want {
			t.Errorf("%+v: got %q, want %q", o, got, want)
		}
	}

	stop(t.Context())
	err = Reload(t.Context(), dataDir, ReloadOptions{}, io.Discard, io.Discard)
	if want := "no pyserve run is using"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("after a stop: got %v, want %q", err, want)
	}
}

// The process ID in a lock file may be stale, or of another PID namespace.
func TestStoreOwnerMustHoldTheLock(t *testing.T) {
	dir := t.TempDir()
	err := errors.Join(attempt{}.save(dir), os.Mkdir(filepath.Join(dir, "store"), 0o700),
		os.WriteFile(filepath.Join(dir, "store", "lock"), fmt.Appendf(nil, "pid %d\n", os.Getpid()), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	if got := storeOwner(dir); got != 0 {
		t.Errorf("storeOwner = %d, want 0", got)
	}
}
