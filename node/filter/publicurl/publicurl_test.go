package publicurl

import (
	"strings"
	"testing"
)

// public builds a Mapping from strings.
func public(address, host, backendScheme, scheme, public, prefix string) *Mapping {
	return &Mapping{
		BackendAddress: []byte(address), BackendHost: []byte(host), BackendScheme: backendScheme,
		PublicScheme: []byte(scheme), PublicHost: []byte(public), Prefix: prefix,
	}
}

func TestPublicURL(t *testing.T) {
	plain := public("api.internal:80", "api.internal", "http", "https", "example.com", "/api")
	secure := public("[::1]:8443", "[::1]:8443", "https", "http", "example.com:8080", "")
	kept := public("10.0.0.1:8000", "example.com", "http", "https", "example.com", "")
	nameless := public("10.0.0.1:8000", "10.0.0.1:8000", "http", "http", "", "")
	hostless := public("10.0.0.1:8000", "", "http", "http", "", "/api")
	preserved := public("10.0.0.1:8080", "example.com:8443", "http", "https", "example.com:8443", "/api")
	preserved.OuterPrefix = "/outer/api"
	below := public("10.0.0.1:8000", "example.com", "http", "https", "example.com", "/api")
	trusting := public("127.0.0.1:8000", "127.0.0.1:8000", "http", "https", "example.com", "")
	for _, c := range []struct {
		p         *Mapping
		ref, want string
	}{
		{plain, "/api", "/api"}, {plain, "/api/x?y", "/api/x?y"}, {plain, "/api?y", "/api?y"}, {plain, "/%61pi/x", "/%61pi/x"},
		{plain, "/apix", "/api/apix"}, {plain, "/x/api/", "/api/x/api/"},
		{plain, "/API/x", "/api/API/x"}, {plain, "/api/../x", "/api/api/../x"},
		{plain, "http://api.internal/api/x", "https://example.com/api/x"}, {plain, "//api.internal/api", "//example.com/api"},
		{plain, "https://example.com/x", "https://example.com/x"}, // the public URL is not the backend's
		{preserved, "http://example.com:8080/x", "https://example.com:8443/api/x"},
		{preserved, "https://Example.com:8080/x", "https://example.com:8443/api/x"},
		{preserved, "//example.com:8080/api/x", "//example.com:8443/api/x"},
		{preserved, "http://10.0.0.1:8080/x", "https://example.com:8443/api/x"},
		{preserved, "http://example.com:8081/x", "http://example.com:8081/x"},
		{preserved, "ftp://example.com:8080/x", "ftp://example.com:8080/x"},
		{preserved, "/outer/api/x", "/outer/api/x"}, {preserved, "/outer/x", "/api/outer/x"}, {preserved, "/api/x", "/api/x"},
		{plain, "/x", "/api/x"},
		{plain, "/", "/api/"},
		{plain, "/x?y=/z#/w", "/api/x?y=/z#/w"},
		{plain, "/%7Euser/a b", "/api/%7Euser/a b"},
		{plain, "http://api.internal/x", "https://example.com/api/x"},
		{plain, "HTTP://API.Internal:80/x", "https://example.com/api/x"},
		{plain, "http://api.internal:/x", "https://example.com/api/x"},
		{plain, "http://api.internal", "https://example.com/api"},
		{plain, "http://api.internal?q", "https://example.com/api?q"},
		{plain, "http://api.internal#f", "https://example.com/api#f"},
		{plain, "//api.internal/x", "//example.com/api/x"},
		{plain, "http://api.internal:8080/x", "http://api.internal:8080/x"},
		{plain, "https://api.internal/x", "https://api.internal/x"}, // deliberately a different server
		{plain, "http://user@api.internal/x", "http://user@api.internal/x"},
		{plain, "http://api.internal.evil/x", "http://api.internal.evil/x"},
		{plain, "http://other/http://api.internal/x", "http://other/http://api.internal/x"},
		{plain, "//other/x", "//other/x"},
		{plain, "///x", "///x"},
		{plain, "x", "x"}, {plain, "./x", "./x"}, {plain, "../x", "../x"}, {plain, "?q", "?q"}, {plain, "#f", "#f"}, {plain, "", ""},
		{plain, "mailto:a@b", "mailto:a@b"},
		{secure, "https://[::1]:8443/x", "http://example.com:8080/x"},
		{secure, "/x", "/x"},
		{secure, "http://[::1]:8443/x", "http://[::1]:8443/x"},
		{kept, "http://example.com/x", "https://example.com/x"}, // the backend is unaware of TLS termination
		{kept, "https://example.com/x", "https://example.com/x"},
		{kept, "http://10.0.0.1:8000/x", "https://example.com/x"},
		{trusting, "https://127.0.0.1:8000/x", "https://example.com/x"}, // the X-Forwarded-Proto scheme with the backend's host
		{trusting, "https://127.0.0.1:/x", "https://127.0.0.1:/x"}, {trusting, "https://127.0.0.1:8443/x", "https://127.0.0.1:8443/x"},
		{below, "https://example.com/x", "https://example.com/api/x"},
		{below, "https://Example.com:443/api/x", "https://example.com/api/x"},
		{below, "https://example.com:8443/x", "https://example.com:8443/x"}, {below, "https://10.0.0.1/x", "https://10.0.0.1/x"},
		{nameless, "http://10.0.0.1:8000/x", "/x"},
		{nameless, "http://10.0.0.1:8000", "/"},
		{nameless, "http://10.0.0.1:8000?q", "/?q"},
		{hostless, "http://10.0.0.1:8000?q", "/api?q"},
		{hostless, "http:///x", "http:///x"},
	} {
		if got := string(c.p.AppendPublic([]byte("Location: "), []byte(c.ref))); got != "Location: "+c.want {
			t.Errorf("%q is %q, want %q", c.ref, got, c.want)
		}
	}
}

func FuzzPublicURL(f *testing.F) {
	f.Add("http://api.internal/x")
	f.Add("//api.internal:80")
	f.Add("\\\\api.internal")
	p := public("api.internal:80", "api.internal", "http", "https", "example.com", "/api")
	f.Fuzz(func(t *testing.T, ref string) {
		before := ref
		raw := []byte(ref)
		got := string(p.AppendPublic(nil, raw))
		if string(raw) != before {
			t.Errorf("%q was changed to %q", before, raw)
		}
		if got != ref && !strings.HasPrefix(got, "https://example.com/api") &&
			!strings.HasPrefix(got, "//example.com/api") && !strings.HasPrefix(got, "/api/") {
			t.Errorf("%q became %q", ref, got)
		}
	})
}

func TestCookiePathsBelowAPrefix(t *testing.T) {
	p := public("10.0.0.1:80", "a", "http", "http", "a", "/api")
	for cookie, want := range map[string]string{
		"a=b":                                   "a=b",
		"a=b; Path=/":                           "a=b; Path=/",
		"a=b; Path=/x":                          "a=b; Path=/api/x",
		"a=b;path = /x ;Secure; HttpOnly":       "a=b;path =/api/x;Secure; HttpOnly",
		"a=b; PATH=/api; Secure":                "a=b; PATH=/api; Secure",
		"a=b; Path=/api/":                       "a=b; Path=/api/",
		"a=b; Path=/apix":                       "a=b; Path=/api/apix",
		"a=b; Path=":                            "a=b; Path=",
		"a=b; Path=x":                           "a=b; Path=x",
		"a=b; Path=/x; Path=/y":                 "a=b; Path=/api/x; Path=/api/y",
		"Path=/x; Domain=a":                     "Path=/x; Domain=a", // Path is the cookie's name here
		"a=b=c; Expires=Mon, 01 Jan; Path=/%7E": "a=b=c; Expires=Mon, 01 Jan; Path=/api/%7E",
	} {
		if got := string(p.AppendPublicCookie(nil, []byte(cookie))); got != want {
			t.Errorf("%q is %q, want %q", cookie, got, want)
		}
	}
}
