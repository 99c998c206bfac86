package auth_test

import (
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/nodetest/oidctest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
)

var record = flag.String("record", "", "record this source's login cookies as those of release `VERSION`")

// releasedSession is the result of a login through a release, with proxytest's session key.
type releasedSession struct {
	Name         string
	Scheme       string
	Route        string // the route's name
	Settings     string // in the text format of OidcAuth
	DiscoveryURL string // part of the cookies' names; a request with a session does not fetch it
	Issued       time.Time
	Cookies      map[string]string
	User, Groups string // the claim headers that the backend receives
}

// TestReleasedSessions checks that an upgrade logs nobody out, and extends no session.
func TestReleasedSessions(t *testing.T) {
	if *record != "" {
		recordSessions(t, filepath.Join("testdata", "sessions-"+*record+".json"))
	}

	files, _ := filepath.Glob("testdata/sessions-*.json") // the pattern is valid
	if len(files) == 0 {
		t.Fatal("testdata has no sessions")
	}
	for _, file := range files {
		for _, s := range readSessions(t, file) {
			t.Run(filepath.Base(file)+"/"+s.Name, func(t *testing.T) { testenv.Bubble(t, s.check) })
		}
	}
}

// check sends the session's cookies shortly before and after they expire. Call it in a bubble.
func (s releasedSession) check(t *testing.T) {
	time.Sleep(time.Until(s.Issued.Add(model.DefaultSession - time.Minute)))
	front := s.startProxy(t)

	status, body := s.get(t, front)
	if status != http.StatusOK {
		t.Fatalf("before the expiry: status = %d, want 200: %s", status, body)
	}
	if want := s.User + " " + s.Groups; body != want {
		t.Errorf("claim headers = %q, want %q", body, want)
	}

	time.Sleep(2 * time.Minute)
	if status, _ := s.get(t, front); status != http.StatusUnauthorized {
		t.Errorf("after the expiry: status = %d, want 401", status)
	}
}

// startProxy starts a proxy without sockets.
func (s releasedSession) startProxy(t *testing.T) *connserver.Server {
	w := &world{t: t, provider: &oidctest.Provider{DiscoveryURL: s.DiscoveryURL}, port: 1}
	dial := func() net.Conn {
		ours, theirs := net.Pipe()
		go echoClaimHeaders(proxytest.NewWire(t, theirs))
		return ours
	}
	return proxytest.NewTrustingFront(t, "127.0.0.0/8", dial, s.site(w))
}

func (s releasedSession) site(w *world) proxytest.Site {
	site := w.site("/", s.Settings)
	site.Name = s.Route
	return site
}

func echoClaimHeaders(w *proxytest.Wire) {
	defer w.Close()
	if r, _, ok := w.Request(); ok {
		body := r.Header.Get("X-User") + " " + r.Header.Get("X-Groups")
		fmt.Fprintf(w, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	}
}

// get sends a request that is not a navigation, so a rejected session never leads to the provider.
func (s releasedSession) get(t *testing.T, front *connserver.Server) (status int, body string) {
	t.Helper()
	var cookies []string
	for name, value := range s.Cookies {
		cookies = append(cookies, name+"="+value)
	}

	ours, theirs := net.Pipe()
	defer ours.Close()
	go front.Serve(theirs, nil, netip.MustParseAddr("127.0.0.1"), nil)

	w := proxytest.NewWire(t, ours)
	w.Send("GET / HTTP/1.1\r\nHost: wiki.test\r\nX-Forwarded-Proto: " + s.Scheme + "\r\n" +
		"Cookie: " + strings.Join(cookies, "; ") + "\r\n\r\n")
	response, body, err := w.ReadResponse(http.MethodGet)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, body
}

func readSessions(t *testing.T, file string) (sessions []releasedSession) {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &sessions); err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return sessions
}

// recordSessions logs in once for each form of cookie, and writes the sessions to file.
func recordSessions(t *testing.T, file string) {
	groups := []string{"staff"}
	for i := range 100 { // too much for one cookie, even when compressed
		groups = append(groups, fmt.Sprintf("%x", sha256.Sum256([]byte{byte(i)})))
	}
	w := newWorld(t, behavior{Claims: object{"email": "ann@example.com", "groups": groups}})

	sessions := []releasedSession{
		{Name: "https", Scheme: "https", Route: "wiki", Settings: staffOnly + userEmail},
		{Name: "http", Scheme: "http", Route: "wiki", Settings: userEmail},
		{Name: "team", Scheme: "https", Route: "docs/wiki", Settings: userEmail},
		{
			Name: "compressed and split", Scheme: "https", Route: "wiki", Groups: strings.Join(groups, ","),
			Settings: userEmail + `claim_headers: {header: "X-Groups" claim: "groups"}`,
		},
	}
	for i := range sessions {
		s := &sessions[i]
		_, b := w.start(s.site(w))
		b.LogIn(s.Scheme + "://wiki.test/")
		if s.Groups != "" && len(sessionCookies(b)) < 2 {
			t.Fatalf("%s: got cookies %v, want several", s.Name, sessionCookies(b))
		}

		s.User = "ann@example.com"
		s.DiscoveryURL = w.provider.DiscoveryURL
		s.Issued = time.Now().UTC().Truncate(time.Second)
		s.Cookies = b.Cookies
	}

	data, err := json.MarshalIndent(sessions, "", "\t")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, append(data, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
}
