package e2e

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/pebble"
)

// journeys are the tests of the short tier: the main job, from start to stop. The other tests run
// without -short, or when -run names them.
var journeys = []func(*testing.T){
	TestThreeNodesForwardAlike,
	TestUpRunsACluster,
	TestKilledBackendUnderLoad,
	TestApplyIsRefusedIfANodeRefuses,
	TestHistoryAndRollback,
	TestNodesJoinAfterAnApply,
	TestNodeStartsBeforeControl,
	TestReturningNodeGetsTheNewestRevision,
	TestClusterConcurrencyLimit,
	TestPlannedStopTransfersLeadership,
	TestStoppedNodeCompletesItsRequests,
	TestDownstreamTLS,
	TestRunKeepsTheStoredConfig,
	TestStandaloneNodeReloadsItsFile,
	TestValidateWorksOffline,
	TestBackupAndRestore,
}

// selectJourneys restricts a short run to the journeys.
func selectJourneys() error {
	flag.Parse()
	if !testing.Short() || flag.Lookup("test.run").Value.String() != "" {
		return nil
	}

	var names []string
	for _, test := range journeys {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		names = append(names, path.Ext(name)[1:])
	}
	return flag.Set("test.run", "^("+strings.Join(names, "|")+")$")
}

// programs holds the paths of the binaries under test. Only TestMain sets them.
var programs binaries

func TestMain(m *testing.M) {
	// backendProcess runs the test binary as a backend.
	if name := os.Getenv(backendNameVariable); name != "" {
		os.Exit(serveAsBackend(name, os.Getenv(backendAddressVariable)))
	}
	if server := os.Getenv(hookVariable); server != "" {
		if err := pebble.Hook(server, os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(run(m))
}

func run(m *testing.M) (code int) {
	if err := selectJourneys(); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		return 1
	}

	dir, err := os.MkdirTemp("", "pyserve-e2e-")
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		return 1
	}
	defer os.RemoveAll(dir)
	if err := build(dir); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		return 1
	}
	code = m.Run()
	for _, name := range started.kill() {
		fmt.Fprintf(os.Stderr, "e2e: %s was still running after the tests; killed\n", name)
		code = 1
	}
	return code
}

func build(dir string) error {
	if built := os.Getenv(programsVariable); built != "" {
		programs = binaries{filepath.Join(built, "pyserve"), filepath.Join(built, "pyservectl")}
		return nil
	}

	var err error
	if os.Getenv("PYSERVE_E2E_RACE") == "1" {
		// The detector needs cgo and a C compiler.
		if err = goBuild(dir, "-race"); err != nil {
			fmt.Fprintln(os.Stderr, "e2e: without the race detector:", err)
		}
	}
	if programs.pyserve == "" {
		err = goBuild(dir)
	}
	return err
}

// goBuild builds both programs into dir.
func goBuild(dir string, flags ...string) error {
	args := append([]string{"build", "-ldflags=-s", "-o", dir + string(filepath.Separator)}, flags...)
	cmd := exec.Command("go", append(args, "./cmd/pyserve", "./cmd/pyservectl")...)
	cmd.Dir = ".."
	if slices.Contains(flags, "-race") {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the binaries: %w\n%s", err, out)
	}
	programs.pyserve = filepath.Join(dir, "pyserve")
	programs.pyservectl = filepath.Join(dir, "pyservectl")
	return nil
}
