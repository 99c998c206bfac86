package config

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

func withAssertions(list string) string {
	return "server:\n  reverse_proxy: [{hosts: [shop.test, '*.test'], path: /app, port: 3000}]\n  assertions: " + list
}

func TestAssertionURLsAreNormalized(t *testing.T) {
	for url, want := range map[string]string{
		"HTTP://Shop.Test/app":        "http://shop.test/app",
		"http://shop.test/app#top":    "http://shop.test/app",
		"http://shop.test/app/é?q=é":  "http://shop.test/app/%C3%A9?q=%C3%A9",
		"ws://shop.test:8000/app/%2F": "ws://shop.test:8000/app/%2F",
		"http://[::1]:8000":           "http://[::1]:8000/",
	} {
		a := mustParse(t, withAssertions("['"+url+"']"), nil).Assertions[0]
		if a.Url != want || a.Line != 3 {
			t.Errorf("%s: got %s on line %d, want %s on line 3", url, a.Url, a.Line, want)
		}
	}
}

func TestAssertionStatuses(t *testing.T) {
	for assertion, want := range map[string]string{
		"'http://shop.test/app'":                            "2xx",
		"'ws://shop.test/app'":                              "101",
		"{url: 'http://shop.test/app', status: 401}":        "401",
		"{url: 'http://shop.test/app', status: [200, 3xx]}": "200 or 3xx",
	} {
		a := mustParse(t, withAssertions("["+assertion+"]"), nil).Assertions[0]
		if got := model.FormatExpectedStatus(a); got != want {
			t.Errorf("%s: got %q, want %q", assertion, got, want)
		}
	}
}

func TestInvalidAssertions(t *testing.T) {
	const url = "url: 'http://shop.test/app'"
	for list, want := range map[string]string{
		"'http://shop.test/app'":                         "a list of URLs",
		"[shop.test/app]":                                "begins with http://",
		"['ftp://shop.test/']":                           "begins with http://",
		"['http://shop.test/app 200']":                   "cannot contain spaces",
		"['http://ann:hunter2@shop.test/']":              "cannot contain credentials",
		"['http://shop.test:70000/']":                    "invalid port",
		"[{status: 200}]":                                "missing url",
		"[{" + url + ", status: []}]":                    "expected 1 to",
		"[{" + url + ", status: 99}]":                    "status",
		"[{" + url + ", contain: a}]":                    "contains",
		"[{" + url + ", client: 10.0.0.0/8}]":            "an IP address",
		"[{" + url + ", headers: {'a b': c}}]":           "invalid header name",
		"[{" + url + ", headers: {A: b, a: c}}]":         "duplicate key",
		"[{" + url + ", headers: {A: \"b\\r\\nC: d\"}}]": "headers.A",
		"[{" + url + ", headers: {Content-Length: 5}}]":  "cannot be set here",
		"[{" + url + ", headers: {A: {file: missing}}}]": "cannot be read",
		"[{url: 'ws://shop.test/app', contains: a}]":     "has no body",

		"[" + strings.Repeat("'http://shop.test/app',",
			maxAssertions+1) + "]": "too many assertions (limit 200)",
	} {
		resources, problems := parse([]byte(withAssertions(list)), memory(nil), today)
		if got := joined(problems); resources != nil || !strings.Contains(got, want) ||
			strings.Contains(got, "hunter2") {
			t.Errorf("%.80s: got %q, want an error with %q", list, got, want)
		}
	}
}

func TestAssertionWithoutARouteIsAWarning(t *testing.T) {
	for assertion, want := range map[string]string{
		"'http://shop.test/app/cart'":                              "",
		"'http://www.test/app'":                                    "",
		"'http://shop.test/'":                                      "no route matches this URL",
		"'ws://shop.example/app'":                                  "no route matches this URL",
		"{url: 'http://shop.test/', status: 404}":                  "",
		"{url: 'http://10.0.0.1/app', headers: {Host: shop.test}}": "",
	} {
		wantWarning(t, withAssertions("["+assertion+"]"), want)
	}
}

func TestSecretHeadersOfAssertions(t *testing.T) {
	document := withAssertions("[{url: 'http://shop.test/app', " +
		"headers: {Accept: text/html, Authorization: Bearer abc, X-A: {file: key}}}]")
	a := mustParse(t, document, map[string][]byte{"key": []byte("\ufeffhunter2\r\n")}).Assertions[0]
	if got := a.Headers[2].Value; got != "hunter2" {
		t.Errorf("got the value %q, want hunter2", got)
	}

	var values []string
	for _, h := range model.WithoutSecrets(a).Headers {
		values = append(values, h.Value)
	}
	if got := strings.Join(values, ","); got != "text/html,," {
		t.Errorf("without secrets: got the values %q", got)
	}
}
