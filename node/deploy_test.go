package node

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// startVersion starts an application that has /app-VERSION.js. Other paths get the status in their last
// segment, and by default the index, as from the server of a single-page application.
func startVersion(t *testing.T, version string) *httptest.Server {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status := http.StatusOK
		w.Header().Set("Content-Type", "text/html")
		switch {
		case strings.HasPrefix(r.URL.Path, "/app-"+version+"."):
			w.Header().Set("Content-Type", "text/javascript")
		case strings.HasSuffix(r.URL.Path, ".css"):
			status = http.StatusNotFound
		default:
			fmt.Sscan(r.URL.RawQuery, &status)
		}
		w.WriteHeader(status)
		io.WriteString(w, version)
	}))
	t.Cleanup(s.Close)
	return s
}

func fetchAPI(t *testing.T, n *Node, method, path string) string {
	t.Helper()
	r, _ := http.NewRequest(method, "http://"+n.ListenAddress()+"/api"+path, nil)
	response, err := client(t, nil).Transport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(body))
}

func TestAssetsComeFromTheVersionThatHasThem(t *testing.T) {
	old, next := startVersion(t, "1").Listener.Addr().String(), startVersion(t, "2").Listener.Addr().String()
	for phase, list := range map[string][]model.Endpoint{
		"canary": {{Address: old}, {Address: next, State: model.EndpointCanary}},
		"full": {
			{Address: old, State: model.EndpointPending, Weight: model.ReplacedWeight},
			{Address: next, State: model.EndpointCanary},
		},
	} {
		n, b := newNode(t, Options{}), serviceRoute()
		b.Routes["/api"].StripPath = true
		n.SetEndpoints("service:api", list)
		apply(t, n, 1, b)

		for range 2 {
			for _, asset := range []string{"1.js", "1.css", "2.js", "2.css"} {
				for range 3 {
					if got, want := fetchAPI(t, n, "GET", "/app-"+asset), "200 "+asset[:1]; got != want {
						t.Errorf("%s, %s: got %q, want %q", phase, asset, got, want)
					}
				}
			}
		}
		query := &fleetv1.EndpointQuery{Key: "service:api", Addresses: []string{next}, Traffic: true}
		if got := n.Execute(&fleetv1.NodeCommand{EndpointQuery: query}).GetEndpointTraffic(); got.GetQueried().GetRefused() > 0 {
			t.Errorf("%s: the other version's assets count against the new members: %v", phase, got)
		}

		if phase == "full" {
			for request, want := range map[[2]string]string{{"GET", "/"}: "200 2", {"POST", "/app-1.css"}: "404 2"} {
				if got := fetchAPI(t, n, request[0], request[1]); got != want {
					t.Errorf("%v: got %q, want %q", request, got, want)
				}
			}
		}
	}
}

func TestReplacedMembersTakeOver(t *testing.T) {
	old, next := startVersion(t, "1"), startVersion(t, "2")
	n := newNode(t, Options{})
	n.SetEndpoints("service:api", []model.Endpoint{
		{Address: old.Listener.Addr().String(), State: model.EndpointPending, Weight: model.ReplacedWeight},
		{Address: next.Listener.Addr().String(), State: model.EndpointCanary},
	})
	apply(t, n, 1, serviceRoute())

	next.Close()
	if got := fetchAPI(t, n, "GET", "/"); got != "200 1" {
		t.Errorf("got %q, want 200 from the old version", got)
	}
}

func TestOutcomesInSamples(t *testing.T) {
	n := newNode(t, Options{})
	n.SetEndpoints("service:api", []model.Endpoint{{Address: startVersion(t, "1").Listener.Addr().String()}})
	apply(t, n, 1, serviceRoute())
	for _, path := range []string{"/a", "/a?304", "/scan?404", "/moved?301", "/a?404", "/a?302", "/a?500", "/flaky?500"} {
		fetchAPI(t, n, "GET", path)
	}

	const want = "2 successes, 2 redirects, 2 rejected; known: 1 failed, 2 rejected; 0 waiting"
	var got string
	testenv.Eventually(t, want, func() bool {
		o := n.Sample(1).GetAll().GetOutcomes()
		got = fmt.Sprintf("%d successes, %d redirects, %d rejected; known: %d failed, %d rejected; %d waiting",
			o.GetSuccesses(), o.GetRedirects(), o.GetRejected(), o.GetKnownFailed(), o.GetKnownRejected(), o.GetWaiting())
		return got == want
	})
}
