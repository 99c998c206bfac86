package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// packagedOutput skips the test unless it runs under `make test-packages`, and returns the path of a build output.
func packagedOutput(t *testing.T, pattern string) string {
	t.Helper()
	if os.Getenv("PYSERVE_PACKAGES") == "" {
		t.Skip("run by make test-packages")
	}
	t.Parallel()
	found, _ := filepath.Glob(filepath.Join(testenv.ModuleRoot(t), "bin", pattern))
	if len(found) != 1 {
		t.Fatalf("bin/%s: got %q, want one match", pattern, found)
	}
	return found[0]
}

func TestPackagedDebServes(t *testing.T) {
	deb, root := packagedOutput(t, "package/*_"+runtime.GOARCH+".deb"), t.TempDir()
	if out, err := exec.Command(testenv.Tool(t, "dpkg-deb"), "--extract", deb, root).CombinedOutput(); err != nil {
		t.Fatalf("dpkg-deb: %v\n%s", err, out)
	}
	if sums := read(t, filepath.Join(filepath.Dir(deb), "SHA256SUMS")); strings.Contains(sums, "~") {
		t.Errorf("GitHub would rename a file with ~ in its name:\n%s", sums)
	}
	installed := binaries{filepath.Join(root, "usr/bin/pyserve"), filepath.Join(root, "usr/bin/pyservectl")}
	c := &cluster{t: t, dir: t.TempDir(), version: installed}
	c.begin()
	n := c.addNode("n1")
	n.program = installed.pyserve
	c.start(n)
	c.connected("n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	for _, example := range []string{"config.yaml", "configs/canary.yaml"} {
		c.ctl("validate", filepath.Join(root, "usr/share/doc/pyserve/examples", example)).expect(t, 0)
	}
}

// TestPackagedImageServes runs a cluster in the image's file system, with its user, entry point and environment.
func TestPackagedImageServes(t *testing.T) {
	layout := packagedOutput(t, "image")
	testenv.Root(t, "for chroot")
	root, image := unpackImage(t, layout)
	inImage := func(name string, args ...string) command {
		chroot := []string{"--userspec", image.User, root}
		return command{name: name, program: "chroot", args: append(chroot, args...), env: image.Env}
	}
	pyserve := func(args ...string) (listen string) {
		listen, admin := local(freePort(t)), local(freePort(t))
		args = append(args, "--listen", listen, "--admin", admin, "--gossip", local(freePort(t)))
		launch(t, inImage(args[0], append(image.Entrypoint, args...)...))
		return listen
	}
	control := pyserve("control", "--data-dir", "/data", "--raft", local(freePort(t)))
	config := route("/", newBackend(t, "b").port)
	eventually(t, "the control node accepts a config", func() string {
		return runToEnd(t, inImage("pyservectl", "pyservectl", "apply", "-"), config).problem(0, nil)
	})
	node := pyserve("node", "--data-dir", "/data/node", "--control", control, "--token-file", "/data/join-token")
	eventually(t, "the node serves", func() string {
		if code := probe(node, "/"); code != http.StatusOK {
			return fmt.Sprint("status ", code)
		}
		return ""
	})
	get(t, newClient(t, nil, false), "http://"+node+"/x").received(t)
	if problem := runToEnd(t, inImage("gateway", "/usr/bin/pyserve-gateway", "--version"), "").problem(0, nil); problem != "" {
		t.Errorf("pyserve-gateway: %s", problem)
	}
}

// imageConfig is the "config" object of an OCI image configuration.
type imageConfig struct {
	User            string
	Entrypoint, Env []string
}

// unpackImage extracts the layers of the first image in an OCI layout.
func unpackImage(t *testing.T, layout string) (root string, _ imageConfig) {
	t.Helper()
	type descriptor struct{ Digest string }
	blob := func(d descriptor) string {
		return filepath.Join(layout, "blobs", strings.Replace(d.Digest, ":", "/", 1))
	}
	load := func(path string, into any) {
		if err := json.Unmarshal([]byte(read(t, path)), into); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
	}
	var top, platforms struct{ Manifests []descriptor }
	var manifest struct {
		Config descriptor
		Layers []descriptor
	}
	var image struct{ Config imageConfig }
	load(filepath.Join(layout, "index.json"), &top)
	load(blob(top.Manifests[0]), &platforms)
	load(blob(platforms.Manifests[0]), &manifest)
	load(blob(manifest.Config), &image)
	root = t.TempDir()
	if err := os.Chmod(root, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, layer := range manifest.Layers {
		runTar(t, "-xzf", blob(layer), "--numeric-owner", "-C", root)
	}
	return root, image.Config
}

// TestPackagedMakeUpServes runs `make up` with its default ports, in a network namespace.
func TestPackagedMakeUpServes(t *testing.T) {
	packagedOutput(t, "pyserve")
	l := newLab(t, "laptop")
	env := append(os.Environ(), "PYSERVE_DATA_DIR="+filepath.Join(l.dir, "data"))
	up := l.start("make up", "laptop", "make", env, "-C", testenv.ModuleRoot(t), "up")
	defer func() {
		up.signal(t, syscall.SIGTERM) // make forwards it, unlike the SIGKILL at the end of the test
		up.wait(t)
	}()
	for _, node := range []string{"127.0.0.1:8080", "127.0.0.1:8081", "127.0.0.1:8082"} {
		eventually(t, node+" serves the demo", func() string { return needs200(l.statusLine("laptop", node, "/api/hello")) })
	}
}
