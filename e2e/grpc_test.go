package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/proc"
)

// interopCases are gRPC's own tests that need no credentials
// (https://github.com/grpc/grpc/blob/master/doc/interop-test-descriptions.md).
var interopCases = []string{
	"empty_unary", "large_unary", "client_streaming", "server_streaming", "ping_pong", "empty_stream",
	"timeout_on_sleeping_server", "cancel_after_begin",
	"cancel_after_first_response", "custom_metadata", "status_code_and_message", "special_status_message",
	"unimplemented_method", "unimplemented_service",
}

// TestGRPCInterop runs the gRPC interoperability tests through three nodes.
func TestGRPCInterop(t *testing.T) {
	t.Parallel()
	tool := func(name string) string {
		path, err := proc.Tool("google.golang.org/grpc/interop/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return path
	}
	client, server := tool("client"), tool("server")
	port := freePort(t)
	launch(t, command{name: "interop server", program: server, args: []string{"--port", fmt.Sprint(port)}, dir: t.TempDir()})
	c := newCluster(t, "n1", "n2", "n3")
	c.mustApply(fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /, host: 127.0.0.1, port: %d}\n", port))
	for i, name := range interopCases {
		host, at, err := net.SplitHostPort(c.nodes[i%len(c.nodes)].listen)
		if err != nil {
			t.Fatal(err)
		}
		r := runToEnd(t, command{
			name: name, program: client, args: []string{"--server_host", host, "--server_port", at, "--test_case", name}, dir: c.dir,
		}, "")
		if r.code != 0 {
			t.Errorf("%s: exit code %d\n%s", name, r.code, strings.TrimSpace(r.stderr))
		}
	}
}
