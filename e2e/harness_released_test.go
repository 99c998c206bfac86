package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// binaries are the paths of both programs.
type binaries struct{ pyserve, pyservectl string }

// releaseBuilds maps a version to a func() (binaries, error) that builds it once.
var releaseBuilds sync.Map

// released returns the binaries of a release, such as "0.1.0", built from the git history.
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

// forEachReleaseSince is like forEachRelease, but builds no release before first.
func forEachReleaseSince(t *testing.T, first string, test func(t *testing.T, old binaries)) {
	t.Helper()
	testenv.Long(t, "builds the releases")
	for _, r := range testenv.Releases(t) {
		if isAtLeast(t, r.Version, first) {
			t.Run(r.Version, func(t *testing.T) {
				t.Parallel()
				test(t, released(t, r.Version))
			})
		}
	}
}

// isAtLeast reports whether the release version is first or a later one.
func isAtLeast(t *testing.T, version, first string) bool {
	t.Helper()
	index := func(version string) int {
		return slices.IndexFunc(testenv.Releases(t), func(r testenv.Release) bool { return r.Version == version })
	}
	return index(version) >= index(first)
}

// buildRelease builds into bin/releases, where later runs reuse the binaries. Without optimizations,
// a release compiles faster.
func buildRelease(version, commit string) (binaries, error) {
	dir, err := filepath.Abs(filepath.Join("..", "bin", "releases", version+"-"+commit))
	if err != nil {
		return binaries{}, err
	}
	old := binaries{filepath.Join(dir, "pyserve"), filepath.Join(dir, "pyservectl")}
	if _, err := os.Stat(old.pyservectl); err == nil {
		return old, nil
	}
	// pyservectl is moved last, so it marks a complete build.
	const script = `source=$(mktemp -d)
		mkdir -p "$2"
		built=$(mktemp -d "$2/build.XXXXXX")
		trap 'rm -rf "$source" "$built"' EXIT
		git -C .. archive "$1" | tar -x -C "$source"
		go build -C "$source" -buildvcs=false -gcflags './...=-N -l -dwarf=false' \
			-ldflags "-s -X main.version=$3" -o "$built/" ./cmd/pyserve ./cmd/pyservectl
		mv "$built/pyserve" "$built/pyservectl" "$2"`
	if out, err := exec.Command("sh", "-ec", script, "sh", commit, dir, version).CombinedOutput(); err != nil {
		return binaries{}, fmt.Errorf("build release %s: %w\n%s", version, err, out)
	}
	return old, nil
}
