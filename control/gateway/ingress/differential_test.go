package ingress_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// generatedPath is the only path of an Ingress.
type generatedPath struct {
	kind, path, service string
	useRegex            bool
}

func generatePaths(r *rand.Rand) (paths []generatedPath) {
	pick := func(items ...string) string { return items[r.IntN(len(items))] }
	withRegexes := r.IntN(2) == 0
	for i := range 1 + r.IntN(6) {
		p := generatedPath{
			kind: pick("Prefix", "Prefix", "Exact", "ImplementationSpecific"), service: fmt.Sprint("s", i),
		}
		for range r.IntN(3) {
			p.path += "/" + pick("a", "a", "ab", "b", "A", "a.b")
		}
		if p.path == "" || r.IntN(4) == 0 {
			p.path += "/"
		}
		if p.useRegex = withRegexes && r.IntN(2) == 0; p.useRegex {
			p.kind = "ImplementationSpecific"
			p.path += pick("", ".*", "(/|$)(.*)", "$", "[a-b]+", "b?", "(a|b)/", "|/b$", `\.b`)
		}
		paths = append(paths, p)
	}
	return paths
}

// nginxLocations returns the locations that ingress-nginx 1.15 writes for the paths of a host,
// oldest first. It returns nil if nginx would reject them as duplicates.
func nginxLocations(paths []generatedPath) (locations map[string]string, order []string) {
	all := []generatedPath{{kind: "Prefix", path: "/", service: "404", useRegex: paths[0].useRegex}}
	for _, p := range paths {
		if p.kind == "ImplementationSpecific" {
			p.kind = "Prefix"
		}
		i := slices.IndexFunc(all, func(other generatedPath) bool {
			return other.path == p.path && other.kind == p.kind
		})
		if i < 0 {
			all = append(all, p)
		} else if all[i].service == "404" {
			all[i] = p
		}
	}
	sort.SliceStable(all, func(i, j int) bool { return all[i].path > all[j].path })
	sort.SliceStable(all, func(i, j int) bool { return len(all[i].path) > len(all[j].path) })
	isRegex := slices.ContainsFunc(all, func(p generatedPath) bool { return p.useRegex })

	locations = map[string]string{}
	valid := true
	add := func(modifier, path, service string) {
		key := fmt.Sprintf("%s %q", modifier, path)
		if isRegex {
			key = fmt.Sprintf("~* %q", "^"+path)
		}
		if locations[key] == "" {
			locations[key], order = service, append(order, key)
		} else if !isRegex {
			valid = false
		}
	}
	for _, p := range all {
		hasExact := slices.ContainsFunc(all, func(other generatedPath) bool {
			return other.path == p.path && other.kind == "Exact"
		})
		switch {
		case p.kind == "Exact":
			add("=", p.path, p.service)
		case p.path == "/" || p.useRegex:
			add("", p.path, p.service)
		default:
			add("", strings.TrimSuffix(p.path, "/")+"/", p.service)
			if !hasExact {
				add("=", p.path, p.service)
			}
		}
	}
	if !valid {
		return nil, nil
	}
	return locations, order
}

// startNginx runs nginx with the server blocks, and returns a client for it.
func startNginx(t *testing.T, servers string) *http.Client {
	program := testenv.Tool(t, "nginx")
	dir, err := os.MkdirTemp("", "nginx") // the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	config := `daemon off; master_process off; pid nginx.pid; events {}
		http { access_log off; absolute_redirect off; server_names_hash_max_size 4096;
		client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
		upstream echo { server unix:DIR/echo; }
		server { listen unix:DIR/echo; return 200 $http_service; }` + servers + "}"
	if err := os.WriteFile(filepath.Join(dir, "nginx.conf"),
		[]byte(strings.ReplaceAll(config, "DIR", dir)), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})

	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", dir+"/front")
	}}
	t.Cleanup(transport.CloseIdleConnections)
	client := &http.Client{
		Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error {
			return http.ErrUseLastResponse
		},
	}
	testenv.Eventually(t, "nginx listens", func() bool {
		conn, err := net.Dial("unix", dir+"/front")
		return err == nil && conn.Close() == nil
	})
	return client
}

func TestPathSelectionAgreesWithNginx(t *testing.T) {
	testenv.Long(t, "runs nginx")
	const hosts, requestsPerHost = 300, 30
	r, c := rand.New(rand.NewPCG(1, 1)), newNginxCluster(t)
	c.services("ns/s0", "ns/s1", "ns/s2", "ns/s3", "ns/s4", "ns/s5")

	var servers strings.Builder
	var generated [][]generatedPath
	for len(generated) < hosts {
		paths := generatePaths(r)
		locations, order := nginxLocations(paths)
		if locations == nil {
			continue
		}
		host := fmt.Sprint("h", len(generated))
		generated = append(generated, paths)
		for i, p := range paths {
			c.annotated(fmt.Sprint(host, "-", i),
				rules(rule(host, p.kind+" "+p.path+" "+p.service)), fmt.Sprint("use-regex=", p.useRegex))
		}
		fmt.Fprintf(&servers, "server { listen unix:DIR/front; server_name %s;\n", host)
		for _, key := range order {
			fmt.Fprintf(&servers, "location %s { proxy_set_header Service %s; proxy_pass "+
				"http://echo; }\n", key, locations[key])
		}
		servers.WriteString("}\n")
	}
	peer := startNginx(t, servers.String())
	c.serve()

	outcomes := map[string]int{}
	for i, paths := range generated {
		for range requestsPerHost {
			url := fmt.Sprint("http://h", i)
			for range r.IntN(4) {
				url += "/" + []string{"a", "a", "ab", "b", "A", "a.b", "axb", "%61", "ba"}[r.IntN(9)]
			}
			url += []string{"", "", "/", "?q=1"}[r.IntN(4)]

			response, err := peer.Get(url)
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			want := string(body)
			if response.StatusCode != http.StatusOK {
				want = fmt.Sprint(response.StatusCode)
			}

			outcomes[want]++
			if got, own := c.get(url); got != want ||
				own.Header.Get("Location") != response.Header.Get("Location") {
				t.Errorf("%s with %v: got %s %s, nginx has %s %s", url, paths, got,
					own.Header.Get("Location"),
					want, response.Header.Get("Location"))
			}
		}
	}
	if t.Log(outcomes); outcomes["301"] == 0 || outcomes["404"] == 0 || outcomes["s5"] == 0 {
		t.Errorf("the requests lack some outcomes: %v", outcomes)
	}
}
