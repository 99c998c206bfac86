package config

import (
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func tracingDocument(section string) string {
	return "server:\n  tracing: " + section + "\n  reverse_proxy:\n    - {path: /}\n"
}

func TestTracing(t *testing.T) {
	key := map[string][]byte{"key": []byte("Bearer {s3cret}\n")}
	for section, want := range map[string]*resourcev1.Tracing{
		"off":                    nil,
		`{endpoint: "http://c"}`: {Endpoint: "http://c:4317", Protocol: "grpc", Percent: 100, ContinueTraces: true, Service: "pyserve"},
		`{endpoint: "http://[::1]:999/"}`: {Endpoint: "http://[::1]:999", Protocol: "grpc", Percent: 100,
			ContinueTraces: true, Service: "pyserve"},
		`{endpoint: "http://c", protocol: http, percent: 0.1, service: edge}`: {Endpoint: "http://c:4318/v1/traces",
			Protocol: "http", Percent: 0.1, ContinueTraces: true, Service: "edge"},
		`{endpoint: "https://c/otlp/", protocol: http, continue_traces: false, headers: {X-B: "1", authorization: {file: key}}}`: {
			Endpoint: "https://c:443/otlp/v1/traces", Protocol: "http", Percent: 100, Service: "pyserve",
			Headers: []*resourcev1.Field{{Name: "authorization", Value: "Bearer {s3cret}"}, {Name: "x-b", Value: "1"}},
		},
	} {
		if got := mustParse(t, tracingDocument(section), key).Listener.Tracing; !proto.Equal(got, want) {
			t.Errorf("%s:\n%v\nwant\n%v", section, got, want)
		}
	}
}

func TestTracingProblems(t *testing.T) {
	for section, want := range map[string]string{
		"{}":                 "2: server.tracing: missing endpoint: set it to the collector's URL, such as http://10.0.0.5:4317",
		"{endpoint: c:4317}": `2: server.tracing.endpoint: "c:4317" is not a valid collector URL: expected a URL such as http://10.0.0.5:4317`,
		`{endpoint: "http://me:s3cret@c"}`: "2: server.tracing.endpoint: " +
			"the URL exposes a password to anyone who can read the config: use a header, such as {Authorization: {file: NAME}}",
		`{endpoint: "http://c/v1/traces"}`: "2: server.tracing.endpoint: gRPC does not use the URL path: remove it, or set protocol: http",
		`{endpoint: "http://c:4318"}`:      "2: server.tracing.endpoint: warning: port 4318 is the default for protocol: http",
		`{endpoint: "http://c", percent: 101}`: `2: server.tracing.percent: "101" is not valid here: ` +
			`expected a number from 0 to 100, such as 0.5`,
		`{endpoint: "http://c", percent: NaN}`: `2: server.tracing.percent: "NaN" is not valid here: ` +
			`expected a number from 0 to 100, such as 0.5`,
		`{endpoint: "http://c", headers: {Host: a}}`: `2: server.tracing.headers.Host: ` +
			`"Host" cannot be set here: expected a header such as Authorization`,
		`{endpoint: "http://c", headers: {X-A: a, x-a: b}}`: "2: server.tracing.headers.x-a: " +
			"duplicate key (names are case-insensitive): remove one of them",
		`{endpoint: "http://c", headers: {Authorization: s3}}`: "2: server.tracing.headers.Authorization: warning: " +
			"this value is visible to anyone who can read the config: move it to a file and use {file: NAME}",
		`{endpoint: "http://c", ca_file: ca.pem}`: "2: server.tracing.ca_file: requires TLS: use an https:// endpoint, or remove ca_file",
	} {
		if _, problems := parse([]byte(tracingDocument(section)),
			func(string) ([]byte, error) { return storedSample(t)["ca.pem"], nil }, today); joined(problems) != want {
			t.Errorf("%s:\n%s\nwant\n%s", section, joined(problems), want)
		}
	}
}

// A collector's key is neither shown in a diff nor needed to reapply the active config.
func TestCollectorKeyIsSecret(t *testing.T) {
	document := tracingDocument(`{endpoint: "https://c", ca_file: ca.pem, headers: {Authorization: {file: key}}}`)
	files := map[string][]byte{"key": []byte("s3cret {1}"), "ca.pem": storedSample(t)["ca.pem"]}
	made := mustParse(t, document, files)
	if got := SecretsOf([]byte(document), made); !got["s3cret {1}"] || !maps.Equal(got, made.Secrets) {
		t.Errorf("secrets are %v and %v", got, made.Secrets)
	}
	stored := StoredFiles([]byte(document), made)
	if got := slices.Sorted(maps.Keys(stored)); !slices.Equal(got, []string{fileMarker + "key", "ca.pem"}) {
		t.Errorf("stored are %q", got)
	}
	again, problems := parse([]byte(document), func(name string) ([]byte, error) {
		if stored[name] == nil {
			return nil, fs.ErrNotExist
		}
		return stored[name], ErrStored
	}, today)
	if again == nil || !proto.Equal(again.Listener, made.Listener) {
		t.Errorf("the stored files make another listener: %s", joined(problems))
	}
	files["key"] = []byte("0ther")
	text := changesText(append(diff.Resources(nil, made), diff.Resources(made, mustParse(t, document, files))...))
	if strings.Contains(text, "s3cret") || strings.Contains(text, "0ther") ||
		!strings.Contains(text, "tracing: headers: authorization changed") {
		t.Error(text)
	}
}

func TestDiffNamesEachKeyOfTracing(t *testing.T) {
	values := map[string][2]string{
		"endpoint": {`"https://a"`, `"https://b"`}, "protocol": {"grpc", "http"}, "headers": {"{A: b}", "{A: c}"},
		"ca_file": {"ca.pem", "./ssl/cert.pem"},
		"percent": {"1", "2"}, "continue_traces": {"true", "false"}, "service": {"a", "b"},
	}
	files := storedSample(t)
	for _, k := range tracingSection.Keys {
		with := func(value string) *model.Resources {
			text := k.Name + ": " + value
			if k.Name != "endpoint" {
				text += `, endpoint: "https://a"`
			}
			return mustParse(t, tracingDocument("{"+text+"}"), files)
		}
		if got := changesText(diff.Resources(with(values[k.Name][0]),
			with(values[k.Name][1]))); !strings.Contains(got, "tracing: "+k.Name) {
			t.Errorf("a change of %s reads %q", k.Name, got)
		}
	}
	if got := changesText(diff.Resources(mustParse(t, tracingDocument(`{endpoint: "http://a"}`), nil),
		mustParse(t, tracingDocument("off"), nil))); !strings.Contains(got, "tracing: off") {
		t.Error(got)
	}
}
