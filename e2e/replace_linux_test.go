package e2e

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/gorilla/websocket"
	"github.com/quic-go/quic-go/http3"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// replaceable is a node whose process is replaced during a test. It runs a copy of the binary, which tests
// can also replace.
type replaceable struct {
	dir           string // working directory, holding the binary and the log
	listen, admin string
	pid           int // current process
}

const replacedLog = "a new process has replaced this one"

var replacedBy = regexp.MustCompile(replacedLog + `" pid=(\d+)`)

// startReplaceable starts a node as ./pyserve in a dedicated directory.
func startReplaceable(t *testing.T, files map[string]string, flags ...string) *replaceable {
	t.Helper()
	return startReplaceableBy(t, exec.Command("./pyserve"), files, flags...)
}

// startReplaceableBy is like startReplaceable but uses a command that passes its remaining arguments to
// ./pyserve.
func startReplaceableBy(t *testing.T, cmd *exec.Cmd, files map[string]string, flags ...string) *replaceable {
	t.Helper()
	return startReplaceableAs(t, cmd, "node", files, flags...)
}

// startReplaceableAs is like startReplaceableBy, for the command node or run.
func startReplaceableAs(t *testing.T, cmd *exec.Cmd, command string, files map[string]string, flags ...string) *replaceable {
	t.Helper()
	testenv.TrackSource(t)
	r := &replaceable{dir: t.TempDir(), listen: local(freePort(t)), admin: local(freePort(t))}
	for name, text := range files {
		r.write(t, name, text)
	}
	r.install(t, programs.pyserve)
	log, err := os.Create(r.logFile())
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd.Args = append(append(cmd.Args, command, "--listen", r.listen, "--admin", r.admin, "--log-level", "debug"), flags...)
	// Use a file rather than a pipe, so that the log outlives the first process.
	cmd.Dir, cmd.Env, cmd.Stderr = r.dir, bareEnvironment(r.dir), log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	r.pid = cmd.Process.Pid
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		cmd.Wait()
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		<-ended
		if r.pid != cmd.Process.Pid {
			syscall.Kill(r.pid, syscall.SIGKILL)
			awaitEnd(t, r.pid) // it may still be writing to its directory
		}
		checkSane(t, "the node", r.log(t))
		if t.Failed() {
			t.Log(tail(r.log(t)))
		}
	})
	eventually(t, "the node starts", func() string {
		if code := probe(r.admin, "/healthz"); code != http.StatusOK {
			return fmt.Sprintf("/healthz returns %d", code)
		}
		return ""
	})
	return r
}

func (r *replaceable) logFile() string         { return filepath.Join(r.dir, "log") }
func (r *replaceable) log(t *testing.T) string { return read(t, r.logFile()) }

func (r *replaceable) write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// install replaces the binary by renaming, as a package manager does.
func (r *replaceable) install(t *testing.T, program string) {
	t.Helper()
	data, err := os.ReadFile(program)
	if err != nil {
		t.Fatal(err)
	}
	next := filepath.Join(r.dir, "pyserve.new")
	testenv.WriteExecutable(t, next, data)
	if err := os.Rename(next, filepath.Join(r.dir, "pyserve")); err != nil {
		t.Fatal(err)
	}
}

// startAlone is like startReplaceable but starts a node with --config.
func startAlone(t *testing.T, files map[string]string) *replaceable {
	t.Helper()
	r := startReplaceable(t, files, "--config", "config.yaml")
	r.ready(t)
	return r
}

func (r *replaceable) ready(t *testing.T) {
	t.Helper()
	eventually(t, "the node is ready", func() string {
		if code := probe(r.admin, "/readyz"); code != http.StatusOK {
			return fmt.Sprintf("/readyz returns %d", code)
		}
		return ""
	})
}

func (r *replaceable) signal(t *testing.T, s syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(r.pid, s); err != nil {
		t.Fatalf("%s to process %d: %v", s, r.pid, err)
	}
}

func (r *replaceable) logs(t *testing.T, text string, times int) {
	t.Helper()
	eventually(t, "the node logs "+text, func() string {
		if n := strings.Count(r.log(t), text); n < times {
			return fmt.Sprintf("%d times", n)
		}
		return ""
	})
}

// replace sends SIGUSR2 and waits until the new process is serving.
func (r *replaceable) replace(t *testing.T) {
	t.Helper()
	before := strings.Count(r.log(t), replacedLog)
	r.signal(t, syscall.SIGUSR2)
	r.awaitReplaced(t, before+1)
}

// awaitReplaced waits for the test's nth replacement of the process.
func (r *replaceable) awaitReplaced(t *testing.T, times int) {
	t.Helper()
	r.logs(t, replacedLog, times)
	all := replacedBy.FindAllStringSubmatch(r.log(t), -1)
	pid, err := strconv.Atoi(all[len(all)-1][1])
	if err != nil {
		t.Fatal(err)
	}
	r.pid = pid
}

// awaitEnd waits until a process has exited.
func awaitEnd(t *testing.T, pid int) {
	t.Helper()
	eventually(t, fmt.Sprintf("process %d ends", pid), func() string {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil || bytes.Contains(stat, []byte(") Z ")) {
			return ""
		}
		return "it runs"
	})
}

// TestReplaceUnderLoad replaces the process four times without interrupting requests, uploads, or busy and
// idle WebSockets.
func TestReplaceUnderLoad(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	r := startAlone(t, map[string]string{"config.yaml": route("/", b.port)})
	requests := startLoad(t, []string{r.listen}, "/x", 4, 0)
	stop := make(chan struct{})
	var traffic sync.WaitGroup
	repeat := func(what string, once func() error) {
		traffic.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if err := once(); err != nil {
					t.Errorf("%s: %v", what, err)
					return
				}
			}
		})
	}
	var idle []*websocket.Conn
	for range 20 {
		idle = append(idle, dialWebSocket(t, "ws://"+r.listen+"/ws", nil))
		busy := dialWebSocket(t, "ws://"+r.listen+"/ws", nil)
		message := make([]byte, 1<<14)
		rand.Read(message)
		n := 0
		repeat("a busy WebSocket", func() error {
			n = (n*7 + 1) % len(message)
			return echoed(busy, message[:n])
		})
	}
	repeat("a WebSocket that opens", func() error {
		conn, _, err := websocket.DefaultDialer.Dial("ws://"+r.listen+"/ws", nil)
		if err != nil {
			return err
		}
		defer conn.Close()
		return errors.Join(echoed(conn, []byte("a")), echoed(conn, []byte("b")))
	})
	upload := make([]byte, 1<<20)
	rand.Read(upload)
	want := fmt.Sprintf("%d %x", len(upload), sha256.Sum256(upload))
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	repeat("an upload", func() error {
		response, err := client.Post("http://"+r.listen+"/sum", "", bytes.NewReader(upload))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if body, err := io.ReadAll(response.Body); err != nil || string(body) != want {
			return fmt.Errorf("%q, %v", body, err)
		}
		return nil
	})
	for range 4 {
		old := r.pid
		requests.reaches(t, 200)
		r.replace(t)
		requests.reaches(t, 200)
		awaitEnd(t, old)
	}
	close(stop)
	traffic.Wait()
	requests.finish(t)
	for _, conn := range idle {
		exchange(t, conn, websocket.TextMessage, []byte("still open"))
	}
}

func echoed(conn *websocket.Conn, message []byte) error {
	if err := conn.WriteMessage(websocket.BinaryMessage, message); err != nil {
		return err
	}
	if _, got, err := conn.ReadMessage(); err != nil || !bytes.Equal(got, message) {
		return fmt.Errorf("received %d of %d bytes, %w", len(got), len(message), err)
	}
	return nil
}

// TestReplaceWithTLS checks that the old process finishes what cannot be handed over: TLS and QUIC
// connections, and in-flight requests.
func TestReplaceWithTLS(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	authority := certtest.New(t)
	pair := authority.Issue(t, "127.0.0.1")
	r := startAlone(t, map[string]string{
		"config.yaml": strings.Replace(route("/", b.port), "server:\n", "server:\n  http3: true\n", 1) +
			"ssl:\n  enabled: true\n  cert_file: ./cert.pem\n  key_file: ./key.pem\n",
		"cert.pem": string(pair.ChainPEM), "key.pem": string(pair.KeyPEM),
	})
	trust := &tls.Config{RootCAs: authority.Pool()}
	socket := dialWebSocket(t, "wss://"+r.listen+"/ws", trust)
	overHTTP3 := &http3.Transport{TLSClientConfig: trust}
	defer overHTTP3.Close()
	held := make(chan reply, 2)
	for _, c := range []*http.Client{newClient(t, trust, true), {Transport: overHTTP3, Timeout: patience}} {
		go func() { held <- get(t, c, "https://"+r.listen+"/held") }()
	}
	b.awaitHeld(t, 2)
	old := r.pid
	r.replace(t)
	get(t, newClient(t, trust, true), "https://"+r.listen+"/x").received(t)
	exchange(t, socket, websocket.TextMessage, []byte("still open"))
	socket.Close()
	close(b.release)
	(<-held).received(t)
	(<-held).received(t)
	get(t, &http.Client{Transport: overHTTP3, Timeout: patience}, "https://"+r.listen+"/x").received(t) // on a new connection
	awaitEnd(t, old)
	get(t, newClient(t, trust, false), "https://"+r.listen+"/x").received(t)
}

// TestFailedReplacement tries broken binaries and configs. The node keeps running and keeps its WebSocket.
func TestFailedReplacement(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	document := route("/", b.port)
	r := startAlone(t, map[string]string{"config.yaml": document})
	socket := dialWebSocket(t, "ws://"+r.listen+"/ws", nil)
	script := func(text string) string {
		path := filepath.Join(t.TempDir(), "program")
		testenv.WriteExecutable(t, path, []byte("#!/bin/sh\n"+text+"\n"))
		return path
	}
	failures := 0
	for _, test := range []struct{ name, program, document, reason string }{
		{
			"a program that fails", script("echo some lines >&2; echo 'no such library' >&2; exit 3"),
			document, "exit status 3: no such library",
		},
		{"a program that is killed", script("kill -9 $$"), document, "signal: killed: no output"},
		{"a program that does nothing", script("exec sleep 100"), document, "no message within 10s"},
		{"a program of another kind", script("echo hello >&3; exec sleep 100"), document, "unexpected first message"},
		{"the release without hand-over", released(t, "0.1.0").pyserve, document, "address already in use"},
		{"an invalid configuration", programs.pyserve, "server:\n  prot: 1\n", "server.prot"},
		{"no program", "", document, "no such file"},
	} {
		r.write(t, "config.yaml", test.document)
		if test.program != "" {
			r.install(t, test.program)
		} else if err := os.Remove(filepath.Join(r.dir, "pyserve")); err != nil {
			t.Fatal(err)
		}
		from := len(r.log(t))
		r.signal(t, syscall.SIGUSR2)
		failures++
		r.logs(t, "cannot replace this process", failures)
		if _, line, _ := strings.Cut(r.log(t)[from:], "cannot replace this process"); !strings.Contains(line, test.reason) {
			t.Errorf("%s: the reason is missing: %s", test.name, line)
		}
		exchange(t, socket, websocket.TextMessage, []byte(test.name))
		get(t, newClient(t, nil, false), "http://"+r.listen+"/x").received(t)
		if code := probe(r.admin, "/readyz"); code != http.StatusOK {
			t.Errorf("%s: /readyz returns %d", test.name, code)
		}
	}
	r.write(t, "config.yaml", document)
	r.install(t, programs.pyserve)
	r.replace(t)
	exchange(t, socket, websocket.TextMessage, []byte("after a hand-over that works"))
}

// TestReplaceWithoutTheRoute removes a route from the file before the new process reads it. The route's
// WebSocket is closed, as after an apply.
func TestReplaceWithoutTheRoute(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	document := route("/kept", b.port)
	r := startAlone(t,
		map[string]string{"config.yaml": document + fmt.Sprintf("    - {path: /removed, host: 127.0.0.1, port: %d}\n", b.port)})
	kept, removed := dialWebSocket(t, "ws://"+r.listen+"/kept/ws", nil), dialWebSocket(t, "ws://"+r.listen+"/removed/ws", nil)
	r.write(t, "config.yaml", document)
	r.replace(t)
	if _, _, err := removed.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseGoingAway) {
		t.Errorf("the WebSocket of a removed route ended with %v, want Close 1001", err)
	}
	exchange(t, kept, websocket.TextMessage, []byte("still open"))
}

// TestReplaceAndReload changes the config after the new process has read it. SIGHUP goes to the old process,
// whose PID is the only one users know so far.
func TestReplaceAndReload(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	document := func(path string) string { // large enough to make compilation slow
		text := strings.Builder{}
		text.WriteString(route(path, b.port))
		for i := range 3000 {
			fmt.Fprintf(&text, "    - {path: /%d, host: 127.0.0.1, port: %d}\n", i, b.port)
		}
		return text.String()
	}
	r := startAlone(t, map[string]string{"config.yaml": document("/before")})
	held := make(chan reply, 1) // an in-flight request keeps the old process alive until the signal
	go func() { held <- get(t, newClient(t, nil, false), "http://"+r.listen+"/before/held") }()
	b.awaitHeld(t, 1)
	old := r.pid
	r.signal(t, syscall.SIGUSR2)
	r.logs(t, "backend added", 2) // the new process has read the file
	r.write(t, "config.yaml", document("/after"))
	r.signal(t, syscall.SIGHUP)
	r.awaitReplaced(t, 1)
	eventually(t, "the new process serves the new configuration", func() string {
		if reply := get(t, newClient(t, nil, false), "http://"+r.listen+"/after/x"); reply.status != http.StatusOK {
			return "got: " + reply.body
		}
		return ""
	})
	close(b.release)
	(<-held).received(t)
	awaitEnd(t, old)
	get(t, newClient(t, nil, false), "http://"+r.listen+"/after/x").received(t)
}

// TestReplaceWithAnotherHost changes server.host, but not the port, which the old process still uses.
func TestReplaceWithAnotherHost(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	port := freePort(t)
	document := func(host string) string {
		return strings.Replace(route("/", b.port), "host: 127.0.0.1\n", fmt.Sprintf("host: %s\n  port: %d\n", host, port), 1)
	}
	r := startReplaceable(t, map[string]string{"config.yaml": document("127.0.0.1")}, "--listen", "", "--config", "config.yaml")
	r.ready(t)
	for _, host := range []string{"0.0.0.0", "127.0.0.1"} {
		old := r.pid
		r.write(t, "config.yaml", document(host))
		r.replace(t)
		get(t, newClient(t, nil, false), "http://"+local(port)+"/x").received(t)
		awaitEnd(t, old)
		get(t, newClient(t, nil, false), "http://"+local(port)+"/x").received(t)
	}
}

// TestReplaceKeepsSystemdSockets changes server.port to the port of a systemd socket that was passed only
// to the first process.
func TestReplaceKeepsSystemdSockets(t *testing.T) {
	t.Parallel()
	systemd, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	socket, err := systemd.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	b := newBackend(t, "b")
	document := func(port int) string {
		return strings.Replace(route("/", b.port), "host: 127.0.0.1\n", fmt.Sprintf("host: 127.0.0.1\n  port: %d\n", port), 1)
	}
	start := exec.Command("/bin/sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 exec ./pyserve "$@"`, "sh")
	start.ExtraFiles = []*os.File{socket}
	r := startReplaceableBy(t, start, map[string]string{"config.yaml": document(freePort(t))}, "--listen", "", "--config", "config.yaml")
	r.ready(t)
	r.replace(t)
	r.write(t, "config.yaml", document(systemd.Addr().(*net.TCPAddr).Port))
	r.signal(t, syscall.SIGHUP)
	r.logs(t, "address="+systemd.Addr().String()+" listener=main", 1)
	get(t, newClient(t, nil, false), "http://"+systemd.Addr().String()+"/x").received(t)
}

// TestReplaceWithUnhealthyBackend checks that the new process sends no request to a backend that is known to
// be unhealthy.
func TestReplaceWithUnhealthyBackend(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	t.Cleanup(broken.Close)
	r := startAlone(t, map[string]string{"config.yaml": fmt.Sprintf(`server:
  host: 127.0.0.1
  reverse_proxy:
    - path: /
      backends: [{host: 127.0.0.1, port: %d}, {host: 127.0.0.1, port: %d}]
      health_check: {type: http, path: /x, expected_status: "200"}
`, b.port, broken.Listener.Addr().(*net.TCPAddr).Port)})
	r.logs(t, "backend is unhealthy", 1)
	requests := startLoad(t, []string{r.listen}, "/x", 2, 0)
	r.replace(t)
	requests.reaches(t, 200)
	requests.finish(t)
}

// TestReplaceInCluster checks that the control node and the other members see a single node throughout.
func TestReplaceInCluster(t *testing.T) {
	t.Parallel()
	b := newBackend(t, "b")
	c := newCluster(t, "other")
	r := startReplaceable(t, nil, "--name", "n1", "--data-dir", "data", "--gossip", "127.0.0.1:0",
		"--control", c.control.listen, "--token-file", c.joinToken(), "--access-log", "access.log")
	c.connected("n1")
	c.mustApply(route("/", b.port))
	isWhole := func(s status) bool {
		n := s.row("n1")
		return s.Converged && n.State == "ready" && n.Gossip == "alive" && n.Listen == r.listen
	}
	c.statusShows("n1 is ready and alive", isWhole)
	socket := dialWebSocket(t, "ws://"+r.listen+"/ws", nil)
	for range 3 { // more than the crash limit of a revision on trial
		old, done := r.pid, make(chan struct{})
		go func() {
			defer close(done)
			r.replace(t)
		}()
		for polling := true; polling; {
			select {
			case <-done:
				polling = false
			default:
			}
			if s := c.status(); !isWhole(s) {
				t.Errorf("during the replacement the status is %+v", s)
			}
		}
		awaitEnd(t, old)
		exchange(t, socket, websocket.TextMessage, []byte("still open"))
	}
	c.mustApply(route("/new", b.port))
	get(t, newClient(t, nil, false), "http://"+r.listen+"/new/x").received(t)
	eventually(t, "the new process writes the access log", func() string {
		if log := read(t, filepath.Join(r.dir, "access.log")); !strings.Contains(log, "/new/x") {
			return "got: " + log
		}
		return ""
	})
	if events := c.ctl("events").stdout; strings.Contains(events, "node-disconnected") || strings.Contains(events, "node-left") {
		t.Errorf("control has seen the node leave:\n%s", events)
	}
	if log := c.node("other").stderr.String(); strings.Contains(log, "member left") || strings.Contains(log, "member is dead") {
		t.Errorf("the other node has seen the node leave")
	}
	r.signal(t, syscall.SIGTERM)
	c.statusShows("n1 has left", func(s status) bool { return s.row("n1").State == "left" })
}
