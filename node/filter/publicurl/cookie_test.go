package publicurl

import "testing"

func TestCookiePathOfOtherRouteIsKept(t *testing.T) {
	for _, c := range []struct{ outerPrefix, cookie, want string }{
		{"", "a=b; Path=/api", "a=b; Path=/api"},
		{"", "a=b; Path=/api/v1/; Secure", "a=b; Path=/api/v1/; Secure"},
		{"", "a=b; Path=/%61pi", "a=b; Path=/%61pi"},
		{"", "a=b; Path=/apix", "a=b; Path=/auth/apix"},
		{"", "a=b; Path=/../api", "a=b; Path=/auth/../api"},
		{"/edge/auth", "a=b; Path=/edge/api", "a=b; Path=/edge/api"},
	} {
		m := Mapping{Prefix: "/auth", OuterPrefix: c.outerPrefix, OtherRoute: func(path []byte) bool { return isBelow(path, "/api") }}
		if got := string(m.AppendPublicCookie(nil, []byte(c.cookie))); got != c.want {
			t.Errorf("%q: got %q, want %q", c.cookie, got, c.want)
		}
	}
}
