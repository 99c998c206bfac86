package e2e

import (
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

// TestProxyVariablesAreIgnored checks that the components connect to each other directly. Clients never use a
// proxy for 127.0.0.1, so the test dials the same ports at 0.0.0.0.
func TestProxyVariablesAreIgnored(t *testing.T) {
	t.Parallel()
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { proxy.Close() })
	var used atomic.Int32
	go func() {
		for {
			conn, err := proxy.Accept()
			if err != nil {
				return
			}
			used.Add(1)
			conn.Close()
		}
	}()
	var env []string
	for _, name := range []string{"HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "https_proxy", "http_proxy", "all_proxy"} {
		env = append(env, name+"=http://"+proxy.Addr().String())
	}

	c := newCluster(t)
	_, port, _ := net.SplitHostPort(c.control.listen)
	control := "0.0.0.0:" + port
	n := c.addNode("n1")
	n.env = env
	direct := c.control.listen
	c.control.listen = control
	c.start(n)
	c.control.listen = direct
	c.connected("n1")

	second := &daemon{
		name: "second", kind: "control", dataDir: c.dir + "/second", listen: local(freePort(t)),
		admin: local(freePort(t)), gossip: local(freePort(t)),
		raft: local(freePort(t)), flags: []string{"--join", control, "--token-file", c.controlToken()}, env: env,
	}
	c.start(second)
	if !c.up(second) {
		t.Fatal("the second control did not join")
	}

	// The context must not list 127.0.0.1, which the command would try too.
	context, err := os.ReadFile(c.admin())
	if err != nil {
		t.Fatal(err)
	}
	file := c.write("context.yaml", strings.ReplaceAll(string(context), c.control.listen, control))
	runToEnd(t, command{
		name: "pyservectl", program: programs.pyservectl, args: []string{"--context", file, "get", "nodes"}, dir: c.dir, env: env,
	}, "").must(t, 0)
	if n := used.Load(); n > 0 {
		t.Errorf("the parts connected to the proxy %d times", n)
	}
}
