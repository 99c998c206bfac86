package cache_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// TestSharing sends two requests and checks whether the second gets the first one's response.
func TestSharing(t *testing.T) {
	const public = "Cache-Control: public, max-age=600"
	key := func(k *resourcev1.CacheKey) func(*Site, *Settings) {
		return func(s *Site, _ *Settings) { s.Route.Cache.Key, s.Route.Cache.DefaultTtl = k, Seconds(time.Hour) }
	}
	edits := func(e *resourcev1.FieldEdits) func(*Site, *Settings) {
		return func(s *Site, _ *Settings) { s.Route.RequestHeaders, s.Route.Cache.DefaultTtl = e, Seconds(time.Hour) }
	}
	trusted := func(_ *Site, s *Settings) { s.Trusted = []string{"127.0.0.1/32"} }
	ttl, page := key(nil), key(&resourcev1.CacheKey{Query: []string{"page"}})
	language := key(&resourcev1.CacheKey{Cookies: []string{"lang"}})
	tenant := key(&resourcev1.CacheKey{Headers: []string{"x-tenant"}})
	for _, test := range []struct {
		name          string
		response      string // header lines, separated by |
		first, second string // a path and header lines, separated by |
		edit          func(*Site, *Settings)
		shared        bool
	}{
		{"fresh", fresh, "/", "/", nil, true},
		{"no lifetime", "", "/", "/", nil, false},
		{"default_ttl", "", "/", "/", ttl, true},
		{"private", "Cache-Control: max-age=600, PRIVATE", "/", "/", ttl, false},
		{"private with names", `Cache-Control: max-age=600, private="X-A, X-B"`, "/", "/", nil, false},
		{"private after an open quote", `Cache-Control: max-age=600, x="a, private`, "/", "/", nil, false},
		{"Set-Cookie", public + "|Set-Cookie: a=b", "/", "/", nil, false},
		{"invalid Age", fresh + "|Age: 1, 2", "/", "/", nil, false},
		{"CDN-Cache-Control permits", "Cache-Control: no-store|CDN-Cache-Control: max-age=600", "/", "/", nil, true},
		{"CDN-Cache-Control forbids", fresh + "|CDN-Cache-Control: no-store", "/", "/", nil, false},
		{"invalid CDN-Cache-Control", "Cache-Control: private|CDN-Cache-Control: max-age=x, public", "/", "/", ttl, false},

		{"Authorization", "Cache-Control: s-maxage=600", "/|Authorization: a", "/", nil, false},
		{"Authorization second", fresh, "/", "/|Authorization: a", nil, false},
		{"Authorization and public", public, "/|Authorization: a", "/|Authorization: b", nil, true},
		{"cookie and max-age", fresh, "/|Cookie: s=a", "/|Cookie: s=b", nil, true},
		{"cookie and default_ttl", "", "/|Cookie: s=a", "/", ttl, false},
		{"cookie second and default_ttl", "", "/", "/|Cookie: s=a", ttl, false},
		{"cookie and heuristic", "Last-Modified: Wed, 01 Jan 2020 00:00:00 GMT", "/|Cookie: s=a", "/", nil, false},
		{"API key and default_ttl", "", "/|X-API-Key: a", "/|X-API-Key: b", ttl, false},
		{"removed cookie", "", "/|Cookie: s=a", "/|Cookie: s=b", edits(&resourcev1.FieldEdits{Remove: []string{"Cookie"}}), true},
		{"same key cookie", "", "/|Cookie: lang=de", "/|Cookie: lang=de", language, true},
		{"other key cookie", fresh, "/|Cookie: lang=de", "/|Cookie: lang=en", language, false},
		{"repeated key cookie", fresh, "/|Cookie: lang=de; lang=en", "/|Cookie: lang=de", language, false},
		{"session next to key cookie", "", "/|Cookie: lang=de; s=a", "/|Cookie: lang=de; s=b", language, false},

		{"Vary", fresh + "|Vary: X-User", "/|X-User: a", "/|X-User: b", nil, false},
		{"Vary matches", fresh + "|Vary: X-User", "/|X-User: a", "/|X-User: a", nil, true},
		{"Vary with underscore", fresh + "|Vary: X-User", "/|X_User: a", "/", nil, false},
		{"Vary with hop-by-hop", fresh + "|Vary: X-User", "/|X-User: a|Connection: X-User", "/|X-User: a", nil, false},
		{"Vary on the proxy's header", fresh + "|Vary: X-Real-IP", "/|X-Forwarded-For: 10.0.0.1", "/|X-Forwarded-For: 10.0.0.2",
			trusted, false},
		{"Vary on an edit", fresh + "|Vary: X-Id", "/", "/",
			edits(&resourcev1.FieldEdits{Set: []*resourcev1.Field{{Name: "X-Id", Value: "{request_id}"}}}), false},
		{"CORS without Vary", fresh + "|Access-Control-Allow-Origin: https://a", "/|Origin: https://a", "/|Origin: https://b",
			nil, false},
		{"coding without Vary", fresh + "|Content-Encoding: br", "/|Accept-Encoding: br", "/", nil, false},
		{"key header", fresh, "/|X-Tenant: a", "/|X-Tenant: b", tenant, false},
		{"empty key header", fresh, "/|X-Tenant: ", "/", tenant, false},

		{"host", fresh, "/|Host: a", "/|Host: b", nil, false},
		{"port", fresh, "/|Host: a:1", "/|Host: a", nil, false},
		{"forwarded scheme", fresh, "/|X-Forwarded-Proto: https", "/", trusted, false},
		{"port variable", fresh, "/|X-Forwarded-Proto: http", "/", func(s *Site, o *Settings) {
			trusted(s, o)
			edits(&resourcev1.FieldEdits{Set: []*resourcev1.Field{{Name: "X-Port", Value: "{port}"}}})(s, o)
		}, false},
		{"forwarded host", fresh, "/|X-Forwarded-Host: a", "/", trusted, false},
		{"forwarded user", fresh, "/|X-Forwarded-User: a", "/|X-Forwarded-User: b", trusted, false},
		{"untrusted forwarded host", fresh, "/|X-Forwarded-Host: a", "/", nil, true},
		{"method override", fresh, "/|X-HTTP-Method-Override: DELETE", "/", nil, false},
		{"query", fresh, "/?a", "/?b", nil, false},
		{"encoded question mark", fresh, "/a%3Fb", "/a?b", nil, false},
		{"no query", fresh, "/?a", "/?b", key(&resourcev1.CacheKey{NoQuery: true}), true},
		{"other parameters", fresh, "/?page=1&utm=a", "/?utm=b&page=1", page, true},
		{"encoded parameter", fresh, "/?%70age=2", "/", page, false},
		{"parameter after a semicolon", fresh, "/?utm=a;page=2", "/", page, false},
		{"array parameter", fresh, "/?Page[]=2", "/", page, false},
		{"rewrite by client", fresh, "/|X-Forwarded-For: 10.0.0.1", "/|X-Forwarded-For: 10.0.0.2", func(s *Site, o *Settings) {
			trusted(s, o)
			s.Route.StripPath, s.Route.ForwardPath = false, "/{client_ip}"
		}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := start(t, numbered(strings.Split(test.response, "|")...), test.edit)
			first, second := strings.Split(test.first, "|"), strings.Split(test.second, "|")
			f.want("1", first[0], first[1:]...)
			f.want(map[bool]string{true: "1", false: "2"}[test.shared], second[0], second[1:]...)
		})
	}
}

func TestAuthRunsBeforeTheCache(t *testing.T) {
	for control, second := range map[string]string{"max-age=600": "2", "public, max-age=600": "1"} {
		service := Backend(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Cookie") == "" {
				w.WriteHeader(http.StatusUnauthorized)
			}
		})
		f := start(t, numbered("Cache-Control: "+control), func(s *Site, _ *Settings) {
			s.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{Url: service.URL}}}
		})
		f.want("1", "/", "Cookie: s=a")
		f.want(second, "/", "Cookie: s=b")
		if r, _ := f.get("/"); r.StatusCode != http.StatusUnauthorized {
			t.Errorf("%s: got status %d without a session, want 401", control, r.StatusCode)
		}
	}
}

func TestClientCertificateAuthenticates(t *testing.T) {
	front, config := Secure(t)
	pair := certtest.New(t).Issue(t, "client")
	certificate, err := tls.X509KeyPair(pair.ChainPEM, pair.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	front.ClientAuth, front.ClientCAs = tls.VerifyClientCertIfGiven, x509.NewCertPool()
	front.ClientCAs.AddCert(certificate.Leaf)
	f := start(t, numbered(fresh), func(_ *Site, s *Settings) { s.TLS = front })
	with := config.Clone()
	with.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificate, nil }
	for _, step := range []struct {
		config *tls.Config
		want   string
	}{{with, "1"}, {config, "2"}, {with, "3"}, {config, "2"}} {
		w := ConnectTLS(t, f.Proxy, step.config)
		w.Send(RawGet("/"))
		w.Want("GET", 200, step.want)
	}
}

func TestPerRequestHeadersAreNotStored(t *testing.T) {
	f := start(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		numbered(fresh, "X-Request-ID: a", "X-Echo: "+r.Header.Get("X-Request-ID"), "RateLimit-Remaining: 1", "X-Kept: a")(w, r, n)
	}, func(s *Site, _ *Settings) {
		s.Route.Sticky = &resourcev1.Sticky{Cookie: "backend"}
		s.Route.ResponseHeaders = &resourcev1.FieldEdits{Add: []*resourcev1.Field{{Name: "X-Id", Value: "{request_id}"}}}
	})
	first, second := f.want("1", "/"), f.want("1", "/")
	wantHeader(t, first, "RateLimit-Remaining", "1")
	wantHeader(t, second, "X-Kept", "a")
	for _, name := range []string{"X-Request-ID", "X-Echo", "RateLimit-Remaining", "Set-Cookie"} {
		wantHeader(t, second, name, "")
	}
	if ids := second.Header.Values("X-Id"); len(ids) != 1 || ids[0] == first.Header.Get("X-Id") {
		t.Errorf("X-Id of the hit: got %q, want one new ID", ids)
	}
}

func TestCookieInA304ReachesOnlyItsClient(t *testing.T) {
	f := start(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		addLines(w.Header(), []string{fresh, `ETag: "a"`})
		if r.Header.Get("If-None-Match") != "" {
			w.Header().Set("Set-Cookie", "s=a")
			w.WriteHeader(http.StatusNotModified)
		} else {
			fmt.Fprint(w, n)
		}
	}, nil)
	f.want("1", "/")
	wantHeader(t, f.want("1", "/", "Cache-Control: no-cache"), "Set-Cookie", "s=a")
	wantHeader(t, f.want("3", "/"), "Set-Cookie", "")
}

func TestReceivedRequestIDCannotRemoveHeaders(t *testing.T) {
	f := start(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		numbered(fresh, "X-Frame-Options: DENY", "X-Request-ID: "+r.Header.Get("X-Request-ID"))(w, r, n)
	}, func(_ *Site, s *Settings) { s.Trusted = []string{"127.0.0.1/32"} })
	wantHeader(t, f.want("1", "/", "X-Request-ID: DENY"), "X-Frame-Options", "DENY")
	f.want("2", "/", "X-Request-ID: a")
	hit := f.want("2", "/")
	wantHeader(t, hit, "X-Frame-Options", "DENY")
	wantHeader(t, hit, "X-Request-ID", "")
}

// After the handshake, requests on an NTLM connection have no Authorization header.
func TestConnectionLoginIsNotStored(t *testing.T) {
	for _, scheme := range []string{"NTLM", "Negotiate"} {
		var users sync.Map // by connection
		f := start(t, func(w http.ResponseWriter, r *http.Request, _ int32) {
			if _, name, ok := strings.Cut(r.Header.Get("Authorization"), " "); ok {
				users.Store(r.RemoteAddr, name)
			}
			w.Header().Set("Cache-Control", "public, max-age=600")
			user, ok := users.Load(r.RemoteAddr)
			if !ok {
				w.Header().Set("WWW-Authenticate", scheme)
				w.WriteHeader(http.StatusUnauthorized)
				user = "nobody"
			}
			fmt.Fprint(w, user)
		}, nil)
		alice, bob := Connect(t, f.Proxy), Connect(t, f.Proxy)
		alice.Send("GET /login HTTP/1.1\r\nHost: x\r\nAuthorization: " + scheme + " alice\r\n\r\n")
		alice.Want("GET", 200, "alice")
		for _, path := range []string{"/login", "/page"} {
			request := "GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n"
			alice.Send(request)
			alice.Want("GET", 200, "alice")
			bob.Send(request)
			bob.Want("GET", 401, "nobody")
		}
		if n := f.store().Stats().Responses; n != 0 {
			t.Errorf("%s: got %d stored responses, want none", scheme, n)
		}
	}
}
