package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/e2e/testenv"
)

// binaries are the paths of both programs.
type binaries struct{ pyserve, pyservectl string }

// releaseBuilds maps a version to a func() (binaries, error) that builds it once.
var releaseBuilds sync.Map

// released returns the programs of a release, such as "0.1.0", built from the git history.
func released(t *testing.T, version string) binaries {
	t.Helper()
	commit := testenv.Commit(t, version)
	build, _ := releaseBuilds.LoadOrStore(version, sync.OnceValues(func() (binaries, error) {
		return buildRelease(version, commit)
	}))
	old, err := build.(func() (binaries, error))()
	if err != nil {
		t.Fatal(err)
	}
	return old
}

// forEachRelease runs test as a parallel subtest for each release.
func forEachRelease(t *testing.T, test func(t *testing.T, version string, old binaries)) {
	t.Helper()
	testenv.Long(t, "builds the releases")
	for _, r := range testenv.Releases(t) {
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			test(t, r.Version, released(t, r.Version))
		})
	}
}

// buildRelease builds below the directory of the programs under test, which TestMain removes. With -trimpath the build
// cache does not depend on that temporary directory.
func buildRelease(version, commit string) (binaries, error) {
	dir := filepath.Join(filepath.Dir(programs.pyserve), version)
	source := filepath.Join(dir, "source")
	if err := os.MkdirAll(source, 0o755); err != nil {
		return binaries{}, err
	}
	const script = `git -C .. archive "$1" | tar -x -C "$2"
		cd "$2"
		go build -trimpath -buildvcs=false -ldflags "-s -X main.version=$4" -o "$3/" ./cmd/pyserve ./cmd/pyservectl`
	if out, err := exec.Command("sh", "-ec", script, "sh", commit, source, dir, version).CombinedOutput(); err != nil {
		return binaries{}, fmt.Errorf("build release %s: %w\n%s", version, err, out)
	}
	return binaries{filepath.Join(dir, "pyserve"), filepath.Join(dir, "pyservectl")}, nil
}
