package kubernetes

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/discovery/httpapi"
	"github.com/pyserve/pyserve/control/discovery/httpapitest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func watch(t *testing.T, port string, test func(*httpapitest.Script)) {
	testenv.Bubble(t, func(t *testing.T) {
		api, err := connect("", cluster{Server: "https://api.invalid"}, user{})
		if err != nil {
			t.Fatal(err)
		}
		service := &resourcev1.KubernetesService{Namespace: "shop", Name: "api", Port: port}
		test(httpapitest.Start(t, &Client{api}, api, &resourcev1.Backend{Kubernetes: service}))
	})
}

func sliceJSON(name, version, address string) string {
	return fmt.Sprintf(`{"metadata": {"name": %q, "resourceVersion": %q}, "addressType": "IPv4",
		"ports": [{"name": "http", "port": 8080, "protocol": "TCP"}], "endpoints": [{"addresses": [%q]}]}`,
		name, version, address)
}

func page(version, next string, items ...string) string {
	return fmt.Sprintf(`{"metadata": {"resourceVersion": %q, "continue": %q}, "items": [%s]}`,
		version, next, strings.Join(items, ","))
}

func event(kind, object string) string {
	return fmt.Sprintf(`{"type": %q, "object": %s}`+"\n", kind, object)
}

func TestListAndWatch(t *testing.T) {
	watch(t, "http", func(s *httpapitest.Script) {
		s.Expect("/namespaces/shop/endpointslices?", "service-name%3Dapi", "limit=100")
		s.Respond(200, page("10", "next", sliceJSON("a", "3", "10.0.0.1")))
		s.Expect("continue=next")
		s.Respond(200, page("10", "", sliceJSON("b", "4", "10.0.0.2")))
		s.WantUpdate("10.0.0.1:8080 10.0.0.2:8080")
		s.Expect("watch=true", "resourceVersion=10")
		s.Respond(200, event("MODIFIED", sliceJSON("a", "11", "10.0.0.3"))+event("DELETED", sliceJSON("b", "12", ""))+
			event("BOOKMARK", `{"metadata": {"resourceVersion": "20"}}`))
		s.WantUpdate("10.0.0.2:8080 10.0.0.3:8080")
		s.WantUpdate("10.0.0.3:8080")
		s.Expect("watch=true", "resourceVersion=20")
	})
}

func TestGoneStartsANewListWithoutAnError(t *testing.T) {
	watch(t, "", func(s *httpapitest.Script) {
		s.Expect("!watch")
		s.Respond(200, page("10", "next", sliceJSON("old", "3", "10.0.0.9")))
		s.Expect("continue=next")
		s.Respond(410, `{"kind": "Status", "code": 410}`)
		for i, gone := range []func(){
			func() { s.Respond(200, event("ERROR", `{"kind": "Status", "code": 410, "message": "too old"}`)) },
			func() { s.Respond(410, "") },
			func() {},
		} {
			s.Expect("!watch", "!continue")
			s.Respond(200, page("11", "", sliceJSON(fmt.Sprint("a", i), "3", fmt.Sprint("10.0.0.", i))))
			s.WantUpdate(fmt.Sprintf("10.0.0.%d:8080", i))
			s.Expect("watch=true")
			gone()
		}
		s.WantUpdate("error: watch Kubernetes: server stopped responding")
	})
}

func TestForbiddenShowsTheServersMessage(t *testing.T) {
	watch(t, "", func(s *httpapitest.Script) {
		s.Expect()
		s.Respond(403, `{"kind": "Status", "message": "User \"x\" cannot list resource"}`)
		s.WantUpdate(`error: watch Kubernetes: 403 Forbidden: User "x" cannot list resource`)
	})
}

func TestServicePortNumber(t *testing.T) {
	watch(t, "80", func(s *httpapitest.Script) {
		s.Expect()
		old := strings.Replace(sliceJSON("b", "4", "10.0.0.2"), "8080", "80", 1) // before containerPort changed
		s.Respond(200, page("10", "", sliceJSON("a", "3", "10.0.0.1"), old))
		s.Expect("/api/v1/namespaces/shop/services/api")
		s.Respond(200, `{"spec": {"ports": [{"name": "dns", "port": 80, "protocol": "UDP"}, {"name": "http", "port": 80}]}}`)
		s.WantUpdate("10.0.0.1:8080 10.0.0.2:80")
	})
}

func TestServicePortMoves(t *testing.T) {
	const service = "/api/v1/namespaces/shop/services/api"
	both := strings.Replace(sliceJSON("a", "3", "10.0.0.1"), `"ports": [`, `"ports": [{"name": "new", "port": 9090},`, 1)
	portIs := func(name string) string { return fmt.Sprintf(`{"spec": {"ports": [{"name": %q, "port": 80}]}}`, name) }
	watch(t, "80", func(s *httpapitest.Script) {
		s.Expect()
		s.Respond(200, page("10", "", both))
		s.Expect(service)
		s.Respond(200, portIs("http"))
		s.WantUpdate("10.0.0.1:8080")
		s.Expect("watch=true")
		s.Respond(200, event("MODIFIED", both))
		s.Expect(service)
		s.Respond(200, portIs("new"))
		s.WantUpdate("10.0.0.1:9090")
		s.Expect(service) // the watch has ended
		s.Respond(200, portIs("http"))
		s.WantUpdate("10.0.0.1:8080")
		s.Expect("watch=true")
		s.Respond(200, event("MODIFIED", sliceJSON("a", "4", "10.0.0.2"))+event("MODIFIED", sliceJSON("a", "5", "10.0.0.3")))
		s.Expect(service)
		s.Respond(500, "")
		s.WantUpdate("10.0.0.2:8080")
		s.WantUpdate("10.0.0.3:8080")
	})
}

func TestWhyAServiceHasNoEndpoints(t *testing.T) {
	watch(t, "", func(s *httpapitest.Script) {
		s.Expect()
		s.Respond(200, page("10", ""))
		for _, c := range []struct {
			status     int
			body, want string
		}{
			{403, "", ""},
			{404, "", "error: Service shop/api does not exist"},
			{200, `{"spec": {"type": "ExternalName", "externalName": "db.test"}}`,
				`error: Service shop/api is an ExternalName: use "db.test" as the backend's host`},
			{200, `{"spec": {"type": "ClusterIP"}}`, ""},
		} {
			s.Expect("/services/api")
			s.Respond(c.status, c.body)
			s.WantUpdate(c.want)
			s.Expect("watch=true")
			s.Respond(200, "")
		}
	})
}

func TestInvalidSliceDoesNotAffectOthers(t *testing.T) {
	invalid := strings.Replace(sliceJSON("b", "4", "10.0.0.9"), "8080", "70000", 1)
	watch(t, "8080", func(s *httpapitest.Script) {
		s.Expect()
		s.Respond(200, page("10", "", invalid, sliceJSON("a", "3", "10.0.0.1"), sliceJSON("c", "3", "a b")))
		s.Expect("/services/api")
		s.Respond(403, "")
		s.WantUpdate("10.0.0.1:8080")
		s.Expect("watch=true")
		s.Respond(200, event("DELETED", invalid))
		s.WantUpdate("10.0.0.1:8080")
	})
}

func TestEndpointsOf(t *testing.T) {
	const (
		one = `"ports": [{"port": 80}]`
		two = `"ports": [{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "admin", "port": 81, "protocol": "TCP"}]`
		v4  = `"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1", "10.0.0.2"]}]`
		v6  = `"addressType": "IPv6", "endpoints": [{"addresses": ["fd00::1"]}]`
	)
	with := func(conditions string) string {
		return one + `, "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {` + conditions + `}}]`
	}
	terminating := with(`"ready": false, "serving": true, "terminating": true`)
	for _, c := range []struct {
		port   string
		slices []string
		want   string
	}{
		{"", nil, ""},
		{"", []string{`"addressType": "IPv4", "ports": null, "endpoints": null`}, ""},
		{"", []string{with(`"ready": false`)}, "10.0.0.1:80(pending)"},
		{"", []string{with(`"ready": false, "serving": false, "terminating": true`)}, "10.0.0.1:80(pending)"},
		{"", []string{with(`"ready": false`), one + "," + v6}, "10.0.0.1:80(pending) [fd00::1]:80"},
		{"", []string{with(`"ready": false`), terminating}, "10.0.0.1:80(terminating)"},
		{"", []string{terminating}, "10.0.0.1:80(terminating)"},
		{"", []string{terminating, with(`"ready": true`)}, "10.0.0.1:80"},
		{"", []string{one + "," + v4, one + "," + v6}, "10.0.0.1:80"},
		{"", []string{one + "," + v6}, "[fd00::1]:80"},
		{"", []string{v4 + `, "ports": [{"port": 53, "protocol": "UDP"}, {"port": 80}]`}, "10.0.0.1:80"},
		{"admin", []string{two + "," + v4, with("")}, "10.0.0.1:81"},
		{"81", []string{two + "," + v4}, "10.0.0.1:81"},
		{"90", []string{v4}, "10.0.0.1:90"},
		{"", []string{two + "," + v4}, `error: backend requires a port; available ports: ["admin 81/TCP" "http 80/TCP"]`},
		{"web", []string{two + "," + v4}, `error: no TCP port "web"; available ports: ["admin 81/TCP" "http 80/TCP"]`},
	} {
		all := make(map[string]*Slice)
		for i, text := range c.slices {
			all[fmt.Sprint(i)] = &Slice{}
			if err := json.Unmarshal([]byte("{"+text+"}"), all[fmt.Sprint(i)]); err != nil {
				t.Fatal(err)
			}
		}
		if got := httpapitest.Format(Merge(all, c.port, nil)); got != c.want {
			t.Errorf("Merge(%s, %q) = %q, want %q", c.slices, c.port, got, c.want)
		}
	}
}

func writeFile(t *testing.T, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func kubeconfigWith(cluster, user string) string {
	return "current-context: b\r\ncontexts: [{name: a}, {name: b, context: {cluster: c, user: u}}]\r\n" +
		"clusters: [{name: c, cluster: {" + cluster + "}}]\r\nusers: [{name: u, user: {" + user + "}}]\r\n"
}

func TestCredentialsAndTokenRotation(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Authorization"))
	}))
	defer server.Close()
	dir := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	writeFile(t, dir, "ca.crt", string(ca))
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	environment := map[string]string{"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}
	fromFile := func(ca string) (*httpapi.Client, error) {
		text := "\ufeff" + kubeconfigWith(fmt.Sprintf("server: %q, %s", server.URL, ca), "tokenFile: token")
		return fromKubeconfig(writeFile(t, dir, "config", text))
	}
	for name, open := range map[string]func() (*httpapi.Client, error){
		"in-cluster": func() (*httpapi.Client, error) {
			return inCluster(dir, func(k string) string { return environment[k] })
		},
		"CA file": func() (*httpapi.Client, error) { return fromFile("certificate-authority: ca.crt") },
		"CA data": func() (*httpapi.Client, error) {
			return fromFile("certificate-authority-data: " + base64.StdEncoding.EncodeToString(ca))
		},
	} {
		writeFile(t, dir, "token", "first")
		api, err := open()
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		writeFile(t, dir, "token", "second")
		response, err := api.Get(t.Context(), "/", nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got, _ := io.ReadAll(response.Body)
		response.Body.Close()
		api.CloseIdle()
		if want := "Bearer second"; string(got) != want {
			t.Errorf("%s: Authorization = %q, want %q", name, got, want)
		}
	}
}

func TestInvalidKubeconfig(t *testing.T) {
	const server = "server: 'https://api.invalid'"
	for text, want := range map[string]string{
		"s3cret":                 "not a valid kubeconfig",
		"":                       "no current-context",
		"current-context: other": `no context "other"`,
		kubeconfigWith("", ""):   "invalid URL",
		kubeconfigWith(server, "exec: {command: s3cret}"):                                  "not supported",
		kubeconfigWith(server, "tokenFile: missing"):                                       "no such file",
		kubeconfigWith(server, "client-certificate-data: s3cret, client-key-data: s3cret"): "client certificate",
		kubeconfigWith(server+", certificate-authority-data: czNjcmV0", ""):                "no PEM certificate",
	} {
		_, err := New(writeFile(t, t.TempDir(), "config", text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("New(%q) = %v, want an error with %q and no secret", text, err, want)
		}
	}
}
