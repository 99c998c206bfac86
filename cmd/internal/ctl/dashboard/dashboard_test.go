package dashboard

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
)

// One browser opens the dashboards of two clusters.
func TestDashboardRequiresKey(t *testing.T) {
	serve := func(key, once string) string {
		server := httptest.NewServer(newHandler(client.Dialer{}, key, once))
		t.Cleanup(server.Close)
		return server.URL
	}
	get := func(browser *http.Client, url string) int {
		response, err := browser.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if _, err := io.Copy(io.Discard, response.Body); err != nil {
			t.Fatal(err)
		}
		return response.StatusCode
	}
	newBrowser := func() *http.Client {
		jar, err := cookiejar.New(nil)
		if err != nil {
			t.Fatal(err)
		}
		return &http.Client{Jar: jar}
	}
	one, two := serve("a", "b"), serve("c", "d")
	browser := newBrowser()
	for _, step := range []struct {
		what, url string
		want      int
	}{
		{"without a key", one, 403},
		{"with a wrong key", one + "/?key=c", 403},
		{"with the key for one browser", one + "/?key=b", 200},
		{"with the key of the second dashboard", two + "/?key=c", 200},
		{"the page of the first", one, 200},
		{"the page of the second", two, 200},
		{"with the key again", two + "/?key=c", 200},
	} {
		if got := get(browser, step.url); got != step.want {
			t.Errorf("%s: %d, want %d", step.what, got, step.want)
		}
	}
	if got := get(newBrowser(), one+"/?key=b"); got != 403 {
		t.Errorf("a second browser uses the key for one: %d", got)
	}
}
