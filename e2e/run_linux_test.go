package e2e

import (
	"os/exec"
	"syscall"
	"testing"
)

// TestRunLosesNoRequest reloads and upgrades `pyserve run` under load.
func TestRunLosesNoRequest(t *testing.T) {
	t.Parallel()
	first, second := newBackend(t, "first"), newBackend(t, "second")
	document := func(port int) string { return route("/", port) + "  rollout: {watch: 0s}\n" }
	r := startReplaceableAs(t, exec.Command("./pyserve"), "run", map[string]string{"config.yaml": document(first.port)},
		append(runPorts(t), "config.yaml")...)
	r.ready(t)
	requests := startLoad(t, []string{r.listen}, "/x", 1, 0)
	requests.reaches(t, 200)

	r.write(t, "config.yaml", document(freePort(t)))
	r.signal(t, syscall.SIGHUP)
	r.logs(t, "pyservectl apply --yes ", 1)

	old := r.pid
	r.replace(t)
	awaitEnd(t, old)
	statusIn(t, r.dir, 1, "is not applied") // the new process does not retry the refused file

	r.write(t, "config.yaml", document(second.port))
	r.signal(t, syscall.SIGHUP)
	r.logs(t, "config applied", 1)
	statusIn(t, r.dir, 0, "revision 2")
	requests.reaches(t, 10)
	requests.finish(t)
	if requests.responsesFrom("second") == 0 {
		t.Error("no response from the new backend")
	}
}
