package node

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// statusService is an auth service that responds with the status in X-Status, or 401.
func statusService(w http.ResponseWriter, r *http.Request) {
	status, _ := strconv.Atoi(r.Header.Get("X-Status"))
	w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
	w.Header().Set("WWW-Authenticate", "Bearer")
	w.Header().Set("X-Service", "1")
	w.WriteHeader(cmp.Or(status, http.StatusUnauthorized))
	fmt.Fprint(w, "service page\r\n")
}

// withForwardAuth returns a function that applies a route with the given keys of auth.forward.
func withForwardAuth(t *testing.T, n *Node, b *nodetest.Recorder, routeKeys string) func(format string, args ...any) {
	revision := uint64(0)
	return func(format string, args ...any) {
		t.Helper()
		revision++
		applyConfig(t, n, revision, "server: {reverse_proxy: [{BACKEND, "+routeKeys+
			"auth: {forward: {"+fmt.Sprintf(format, args...)+"}}}]}", b.Port(), nil)
	}
}

func TestForwardAuthRedirectsToLogin(t *testing.T) {
	n, b, service := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse), startBackend(t, statusService)
	apply := withForwardAuth(t, n, b, "")
	const original = "http%3A%2F%2Fshop.example%2Fa%2520b%3Fx%3D1%26rd%3D2"
	for _, c := range []struct{ login, target, want string }{
		{"/login", "/a%20b?x=1&rd=2", "/login?rd=" + original},
		{"https://sso.example/?app=1&rd=#top", "/a%20b?x=1&rd=2", "https://sso.example/?app=1&rd=" + original + "#top"},
		{"/login?rd=/home", "/a", "/login?rd=/home"},
		{"https://{host}/start?rd={path}?{query}", "/a%20b?x=1&y", "https://shop.example/start?rd=%2Fa%2520b%3Fx%3D1%26y"},
		{"https://{host}/start?rd={path}?{query}", "/a", "https://shop.example/start?rd=%2Fa"},
		{"https://{host}/start?rd={path}?{query}", "//other.example/a", "https://shop.example/start?rd=%2Fother.example%2Fa"},
		{"{scheme}://sso.example/login?url={scheme}://{host}{path}?{query}", "/a?b",
			"http://sso.example/login?url=http://shop.example%2Fa%3Fb&rd=http%3A%2F%2Fshop.example%2Fa%3Fb"},
	} {
		apply("url: 'http://127.0.0.1:%d/', login_url: '%s'", service, c.login)
		exchange{"GET " + c.target, "302", []string{
			"Location: " + c.want, "Set-Cookie: a=1", "Set-Cookie: b=2", "Cache-Control: no-store", "-X-Service: 1", "-service page",
		}}.check(t, n, b)
	}
	exchange{"GET /|X-Status: 403", "403", []string{"service page"}}.check(t, n, b)
	exchange{"GET /|X-Status: 200", "200", nil}.check(t, n, b)
}

func TestLoginRedirectsLockOutOnlyGuessers(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	apply := withForwardAuth(t, n, b, "rate_limit: {requests: 2, per: 1h, key: user}, ")
	apply("url: 'http://127.0.0.1:%d/', login_url: /login", startBackend(t, statusService))
	for range 5 {
		exchange{"GET /|Cookie: session=expired", "302", nil}.check(t, n, b)
	}
	exchange{"GET /|X-Status: 200", "200", nil}.check(t, n, b)
	for _, status := range []string{"302", "302", "429"} {
		exchange{"GET /|Authorization: Basic YTpi", status, nil}.check(t, n, b)
	}
}

func TestForwardAuthWithoutRelay(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	apply := withForwardAuth(t, n, b, "")
	apply("url: 'http://127.0.0.1:%d/', relay: false", startBackend(t, statusService))
	for sent, want := range map[string]string{"401": "401", "403": "403", "302": "500", "404": "500", "429": "500", "503": "500"} {
		cookies := []string{"Set-Cookie: a=1", "Set-Cookie: b=2"}
		if want == "500" {
			cookies = []string{"-Set-Cookie: a=1"}
		}
		exchange{"GET /|X-Status: " + sent, want, append(cookies, "-service page", "-X-Service: 1")}.check(t, n, b)
	}
	exchange{"GET /", "401", []string{"WWW-Authenticate: Bearer"}}.check(t, n, b)
	exchange{"GET /|X-Status: 204", "200", nil}.check(t, n, b)

	apply("url: 'http://127.0.0.1:%d/', relay: false", porttest.Closed(t).Port)
	exchange{"GET /", "500", nil}.check(t, n, b)
}

func TestForwardAuthHeaders(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	withForwardAuth(t, n, b, "")(`url: 'http://127.0.0.1:%d/', headers: {X-Redirect: "{path}?{query}", X-Scheme: "{scheme}", `+
		`X-Text: {literal: "{path}"}, X-Copy: "{header:X-From}", X-Forwarded-Uri: /own}`, startBackend(t,
		func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusForbidden)
			for _, name := range []string{"X-Redirect", "X-Scheme", "X-Text", "X-Copy", "X-Forwarded-Uri"} {
				fmt.Fprint(w, r.Header.Values(name))
			}
			fmt.Fprint(w, "\r\n")
		}))
	exchange{"GET /a?b|X-From: 1|X-Scheme: client", "403", []string{"[/a?b][http][{path}][1][/own]"}}.check(t, n, b)
	exchange{"GET /a|X-Copy: client", "403", []string{"[/a][http][{path}][][/own]"}}.check(t, n, b)
}

func TestForwardAuthSkipsVerificationOnlyIfTold(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	service := startSecuredBackend(t, certtest.New(t).Issue(t, "other.test"), statusService)
	apply := withForwardAuth(t, n, b, "")
	apply("url: 'https://127.0.0.1:%d/', insecure_skip_verify: true", service)
	exchange{"GET /|X-Status: 200", "200", nil}.check(t, n, b)
	apply("url: 'https://127.0.0.1:%d/'", service)
	exchange{"GET /|X-Status: 200", "502", nil}.check(t, n, b)
}

func TestBasicAuthWithSHA1(t *testing.T) {
	n, b := newLoopbackNode(t), nodetest.NewRecorder(t, okResponse)
	users := "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\nbob:{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0\n"
	applyConfig(t, n, 1, "server: {reverse_proxy: [{BACKEND, auth: {basic: {users_file: users}}}]}", b.Port(),
		map[string][]byte{"users": []byte(users)})
	for credentials, status := range map[string]string{
		"YW5uOnNlY3JldA==": "200", "Ym9iOnNlY3JldA==": "200", // ann:secret, bob:secret
		"YW5uOndyb25n": "401", "Ym9iOndyb25n": "401", // ann:wrong, bob:wrong
	} {
		exchange{"GET /|Authorization: Basic " + credentials, status, nil}.check(t, n, b)
	}
}
