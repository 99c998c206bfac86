package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/admin"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestLoggerFlags(t *testing.T) {
	for _, tt := range []struct {
		logging.Options
		want, problem string
	}{
		{logging.Options{Format: "text", Level: "info"}, "level=INFO msg=i", ""},
		{logging.Options{Format: "text", Level: "WARN"}, "level=WARN msg=w", ""},
		{logging.Options{Format: "json", Level: "debug"}, `"level":"DEBUG","msg":"d"`, ""},
		{logging.Options{Format: "JSON", Level: "error"}, "", ""},
		{logging.Options{Format: "json", Level: "warn"}, `"backend":"a\u009b\u202e"`, ""},
		{logging.Options{Format: "text", Level: "warn"}, `backend="a\u009b\u202e"`, ""},
		{logging.Options{Format: "xml", Level: "info"}, "", `--log-format must be text or json, not "xml"`},
		{logging.Options{Format: "text", Level: "loud"}, "", `--log-level must be debug, info, warn or error, not "loud"`},
		{logging.Options{Format: "text", Level: "info+1"}, "", "--log-level"},
	} {
		var out bytes.Buffer
		logger, err := tt.Logger(&out)
		if tt.problem != "" {
			if err == nil || !strings.Contains(err.Error(), tt.problem) {
				t.Errorf("%v: the error is %v", tt.Options, err)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		logger.Debug("d")
		logger.Info("i")
		logger.Warn("w", "backend", "a\u009b\u202e")
		first, _, _ := strings.Cut(out.String(), "\n")
		if !strings.Contains(first, tt.want) || tt.want == "" && first != "" {
			t.Errorf("%v: the first line is %q, want %q", tt.Options, first, tt.want)
		}
	}
}

func TestAdvertisedAddress(t *testing.T) {
	for _, tt := range []struct{ flag, listening, want, problem string }{
		{"", "127.0.0.1:7400", "127.0.0.1:7400", ""},
		{"", "[::1]:7400", "[::1]:7400", ""},
		{"10.0.0.9", "127.0.0.1:7400", "10.0.0.9:7400", ""},
		{"2001:db8::1", "[::]:7400", "[2001:db8::1]:7400", ""},
		{"control.example.com", "0.0.0.0:7400", "control.example.com:7400", ""},
		{"10.0.0.9:17400", "0.0.0.0:7400", "10.0.0.9:17400", ""},
		{"10.0.0.9:0", "0.0.0.0:7400", "", `--advertise: invalid port in "10.0.0.9:0": must be between 1 and 65535`},
		{"0.0.0.0", "0.0.0.0:7400", "", `--advertise: "0.0.0.0" is not a reachable address: expected HOST or HOST:PORT`},
		{"http://c1", "0.0.0.0:7400", "", `--advertise: invalid port in "http://c1": must be between 1 and 65535`},
	} {
		listening, err := net.ResolveTCPAddr("tcp", tt.listening)
		if err != nil {
			t.Fatal(err)
		}
		got, err := advertisedEndpoint(tt.flag, listening)
		if err == nil && got.String() != tt.want || (err == nil) != (tt.problem == "") || err != nil &&
			err.Error() != tt.problem {
			t.Errorf("%q on %s: got %q, %v, want %q", tt.flag, tt.listening, got, err, tt.want)
		}
	}
	for _, tt := range []struct{ flag, bind, gossip, raft string }{
		{"", "0.0.0.0:7", "c1", "c1:7"},
		{"", "10.0.0.1:7", "", "10.0.0.1:7"},
		{"10.0.0.9", "0.0.0.0:7", "10.0.0.9", "10.0.0.9:7"},
		{"10.0.0.9:17", "10.0.0.1:7", "10.0.0.9:17", "10.0.0.9:17"},
	} {
		gossip, err := gossipAdvertise(tt.flag, tt.bind, "c1")
		raft, errRaft := raftAdvertise(tt.flag, tt.bind, "c1")
		if gossip != tt.gossip || raft != tt.raft || err != nil || errRaft != nil {
			t.Errorf("%q on %s: got %q and %q, %v, %v", tt.flag, tt.bind, gossip, raft, err, errRaft)
		}
	}
	// The unspecified address cannot be advertised.
	for _, ip := range []net.IP{net.IPv4zero, net.IPv6unspecified} {
		got, err := reachableAddress(ip)
		if parsed := net.ParseIP(got); err != nil || parsed == nil || parsed.IsUnspecified() {
			t.Errorf("address for %s: %q, %v", ip, got, err)
		}
	}
}

func TestGossipAdvertise(t *testing.T) {
	for _, tt := range []struct{ bind, host, want, problem string }{
		{"127.0.0.1:7946", "10.0.0.9", "", ""},
		{"0.0.0.0:7946", "10.0.0.9", "10.0.0.9", ""},
		{":7946", "10.0.0.9", "10.0.0.9", ""},
		{"[::]:7946", "10.0.0.9", "10.0.0.9", ""},
		{"node.example.com:7946", "10.0.0.9", "", ""},
		{"7946", "10.0.0.9", "", `--gossip: invalid address "7946": expected HOST:PORT`},
	} {
		got, err := gossipAdvertise("", tt.bind, tt.host)
		if got != tt.want || (err == nil) != (tt.problem == "") || err != nil && err.Error() != tt.problem {
			t.Errorf("%q: got %q, %v, want %q", tt.bind, got, err, tt.want)
		}
	}
}

func TestNodeOptionsValidation(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	valid := nodeOptions{name: "n1", controls: []string{"127.0.0.1:7400"}, gossip: "127.0.0.1:0"}
	for name, tt := range map[string]struct {
		change func(*nodeOptions)
		want   string
	}{
		"valid":      {func(*nodeOptions) {}, ""},
		"no name":    {func(o *nodeOptions) { o.name = "" }, "--name"},
		"a path":     {func(o *nodeOptions) { o.name = "../x" }, "--name"},
		"hidden":     {func(o *nodeOptions) { o.name = ".x" }, "--name"},
		"no control": {func(o *nodeOptions) { o.controls = nil }, "--control"},
		"no port":    {func(o *nodeOptions) { o.controls = []string{"a:1", "b"} }, `--control: "b" is not host:port`},
		"a port in use": {func(o *nodeOptions) {
			o.listen = taken.Addr().String()
		}, "--listen: cannot listen on " + taken.Addr().String() + ": address already in use by this process"},
		"gossip in use":    {func(o *nodeOptions) { o.gossip = taken.Addr().String() }, "--gossip"},
		"nonsense address": {func(o *nodeOptions) { o.listen = "here" }, "--listen"},
	} {
		t.Run(name, func(t *testing.T) {
			o := valid
			tt.change(&o)
			err := o.validate()
			if (tt.want == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("the error is %v, want %q", err, tt.want)
			}
		})
	}
	o := valid
	if err := o.validate(); err != nil || o.dataDir != filepath.Join("data", "n1") {
		t.Errorf("--data-dir is %q, %v", o.dataDir, err)
	}
}

func TestReadSecret(t *testing.T) {
	dir := t.TempDir()
	write := func(text string) string {
		path := filepath.Join(dir, "token")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	if got, err := readSecret("token-file", write("psj1.a.b.c\n")); err != nil || got != "psj1.a.b.c" {
		t.Errorf("got %q, %v", got, err)
	}
	for name, tt := range map[string]struct{ path, want string }{
		"missing":     {filepath.Join(dir, "gone"), "does not exist"},
		"a directory": {dir, "--token-file"},
		"empty":       {write(""), "contains no token"},
	} {
		if _, err := readSecret("token-file", tt.path); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
	if _, err := readSecret("token-file", write(strings.Repeat("x", 5000))); err == nil {
		t.Error("a token of 5000 bytes was accepted")
	}
}

func TestCleanupsRunInReverseOrder(t *testing.T) {
	var order []int
	var c daemon.Cleanups
	broken := errors.New("broken")
	for i := range 3 {
		c.Add(func(context.Context) error {
			order = append(order, i)
			if i == 1 {
				return broken
			}
			return nil
		})
	}
	if err := c.Run(t.Context()); !errors.Is(err, broken) || !slices.Equal(order, []int{2, 1, 0}) {
		t.Errorf("ran %v, %v", order, err)
	}
	if err := c.Run(t.Context()); err != nil || len(order) != 3 {
		t.Errorf("ran again: %v, %v", order, err)
	}
}

func TestAdminAddress(t *testing.T) {
	l, err := daemon.Listen("admin", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	reason := "no configuration to serve yet"
	page := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "page") })
	pages := admin.Pages{Metrics: admin.MetricsHandler(admin.NewRegistry(), nil), Ready: func() (bool, string) {
		return reason == "", reason
	}, Dashboard: page}
	a := admin.Start(l, pages, slog.New(slog.DiscardHandler))
	client := &http.Client{}
	get := func(path string) (int, string) {
		t.Helper()
		response, err := client.Get("http://" + l.Addr().String() + path)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err != nil {
			t.Fatal(err)
		}
		return response.StatusCode, string(body)
	}
	for path, want := range map[string]struct {
		status int
		text   string
	}{"/healthz": {200, "ok"}, "/readyz": {503, reason}, "/metrics": {200, "go_goroutines"}, "/": {200, "page"}} {
		if status, body := get(path); status != want.status || !strings.Contains(body, want.text) {
			t.Errorf("%s: %d %.100q", path, status, body)
		}
	}
	reason = ""
	if status, _ := get("/readyz"); status != 200 {
		t.Errorf("/readyz: %d", status)
	}
	client.CloseIdleConnections()
	if err := a.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestPortInUseError(t *testing.T) {
	l, err := daemon.Listen("admin", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, err = daemon.Listen("admin", l.Addr().String())
	if want := "--admin: cannot listen on " + l.Addr().String() +
		": address already in use by this process"; err == nil || err.Error() != want {
		t.Errorf("the error is %v, want %s", err, want)
	}
}

func TestUpRefusesForeignDataDir(t *testing.T) {
	claim := func(dir string, named bool) (*up, error) {
		u := &up{options: upOptions{dataDir: dir, dataDirNamed: named}}
		return u, u.claimDataDir()
	}
	root := t.TempDir()
	foreign := filepath.Join(root, "foreign")
	if err := os.MkdirAll(filepath.Join(foreign, "control"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := claim(foreign, false); err == nil || !strings.Contains(err.Error(), "not created by pyserve up") {
		t.Errorf("the error is %v", err)
	}
	own := filepath.Join(root, "own")
	u, err := claim(own, false)
	if err != nil {
		t.Fatal(err)
	}
	// Another cluster may be using an existing directory, so claiming it deletes nothing.
	second, err := claim(own, false)
	if err != nil {
		t.Fatal(err)
	}
	if err := second.undo.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(own, dataDirMarker)); err != nil {
		t.Errorf("the directory was deleted: %v", err)
	}
	if err := u.undo.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(own); !os.IsNotExist(err) {
		t.Errorf("the directory is still there: %v", err)
	}
	named := filepath.Join(root, "named")
	if u, err = claim(named, true); err != nil {
		t.Fatal(err)
	}
	u.removeDataDirOnExit()
	if err := u.undo.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(named); err != nil {
		t.Errorf("a directory named by the user was deleted: %v", err)
	}
}

func TestEveryCommandHasHelpAndExamples(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if cmd.Name() != "version" && cmd.Name() != "completion" && cmd.Name() != "help" &&
			(cmd.Short == "" || cmd.Example == "") {
			t.Errorf("%s has no help or no examples", cmd.Name())
		}
	}
	var out bytes.Buffer
	root := newRoot()
	root.SetOut(&out)
	root.SetArgs([]string{"version"})
	if err := root.Execute(); err != nil || !strings.HasPrefix(out.String(), "pyserve ") {
		t.Errorf("version prints %q, %v", out.String(), err)
	}
}

// These flags and defaults are part of the public interface.
func TestFlagDefaults(t *testing.T) {
	want := map[string]map[string]string{
		"control": {
			"data-dir": "./data/control", "name": defaultName(), "listen": "127.0.0.1:7400", "admin": "127.0.0.1:7401",
			"gossip": "127.0.0.1:7402",
			"raft":   "127.0.0.1:7403", "advertise": "", "advertise-gossip": "", "advertise-raft": "",
			"join": "", "token-file": "", "bootstrap-expect": "0", "join-token-file": "", "control-token-file": "",
			"log-format": "text", "log-level": "info",
		},
		"node": {
			"control": "[127.0.0.1:7400]", "token-file": "", "name": defaultName(), "data-dir": "",
			"listen": "", "admin": "127.0.0.1:7410",
			"gossip": "127.0.0.1:7946", "advertise-gossip": "", "join": "[]", "config": "", "access-log": "",
			"access-log-format": "text", "log-format": "text", "log-level": "info",
		},
		"up": {"nodes": "3"},
	}
	for _, cmd := range newRoot().Commands() {
		for name, value := range want[cmd.Name()] {
			flag := cmd.Flag(name)
			if flag == nil || flag.DefValue != value {
				t.Errorf("%s --%s: %+v, want the default %q", cmd.Name(), name, flag, value)
			}
		}
	}
}
