package node

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// Error pages are separate resources. Their content is served for both matched and unmatched requests.
func TestErrorPagesComeFromTheBundle(t *testing.T) {
	document := fmt.Sprintf("server: {defaults: {error_pages: {404: error.html, 5xx: error.html}}, reverse_proxy: "+
		"[{path: /a, host: 127.0.0.1, port: %d, health_check: {type: none}}]}", porttest.Closed(t).Port)
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	for i, page := range []string{"<p>first</p>", "<p>second</p>"} {
		resources, problems := config.Parse([]byte(document), func(string) ([]byte, error) { return []byte(page), nil })
		if resources == nil {
			t.Fatal(problems)
		}
		made, err := bundle.Encode(resources)
		if err == nil {
			resources, err = made.Decode()
		}
		if err != nil || len(resources.Texts) != 1 {
			t.Fatalf("%v, %v", resources, err)
		}
		g, err := n.Prepare(release(uint64(i+1)), made)
		if err != nil {
			t.Fatal(err)
		}
		n.Apply(g)
		for path, status := range map[string]int{"/a": http.StatusBadGateway, "/b": http.StatusNotFound} {
			res, err := client(t, nil).Get("http://" + n.ListenAddress() + path)
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(res.Body)
			res.Body.Close()
			if err != nil || res.StatusCode != status || string(got) != page {
				t.Errorf("%s: %s %q %v, want %d %s", path, res.Status, got, err, status, page)
			}
		}
		without, err := bundle.New(slices.DeleteFunc(slices.Collect(made.All()), func(r bundle.Resource) bool {
			return r.Kind == model.KindText
		}))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := newNode(t, Options{Listen: "127.0.0.1:0"}).Prepare(release(1), without); err == nil ||
			!strings.Contains(err.Error(), "is missing") {
			t.Errorf("a bundle without the page: %v", err)
		}
	}
}
