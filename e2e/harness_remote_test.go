package e2e

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

const (
	// remoteHost and remotePort are the address of a backend that nodes take for another machine. They
	// share no observations of a loopback address.
	remoteHost, remotePort = "192.0.2.1", 9000
	remoteAddress          = "192.0.2.1:9000"

	// programsVariable passes the directory of the built programs to a test in its own network.
	programsVariable = "PYSERVE_E2E_PROGRAMS"
)

// withRemoteListener runs the test again in a network namespace that has remoteHost, and calls test there.
func withRemoteListener(t *testing.T, test func(net.Listener)) {
	t.Helper()
	if os.Getenv(programsVariable) != "" {
		l, err := net.Listen("tcp", remoteAddress)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		test(l)
		return
	}

	testenv.Root(t, "for a network namespace")
	testenv.Tool(t, "ip")
	const script = `ip link set lo up && ip address add ` + remoteHost + `/32 dev lo && exec "$@"`
	cmd := exec.CommandContext(t.Context(), testenv.Tool(t, "unshare"), "--net", "sh", "-c", script, "sh",
		os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), programsVariable+"="+filepath.Dir(programs.pyserve))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("in the namespace: %v\n%s", err, out)
	}
}
