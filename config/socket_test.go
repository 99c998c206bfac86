package config

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestBackendsOnUnixSockets(t *testing.T) {
	want := &resourcev1.Backend{Socket: "/run/app.sock", Weight: 1}
	for _, written := range []string{
		"server: {reverse_proxy: [{path: /, host: 'unix:/run/app.sock'}]}",
		"server: {reverse_proxy: [{path: /, backends: [{host: 'unix:/run/app.sock'}]}]}",
		"extensions: [{type: routing, config: {regex_locations: {/: {proxy_pass: 'http://unix:/run/app.sock'}}}}]",
		"extensions: [{type: routing, config: {regex_locations: {/: {proxy_pass: 'http://unix:/run/app.sock:/'}}}}]",
	} {
		var got []*resourcev1.Backend
		for _, p := range mustParse(t, written, nil).Pools {
			got = append(got, p.GetBackends()...)
		}
		if len(got) != 1 || !proto.Equal(got[0], want) || model.BackendAddress(got[0]) != "unix:/run/app.sock" {
			t.Errorf("%s: %v", written, got)
		}
	}
}

func TestUnixSocketProblems(t *testing.T) {
	const at = "3: server.reverse_proxy[0]."
	for written, want := range map[string]string{
		"port: 80\nhost: 'unix:/run/a.sock'": "port: a Unix socket has no port: remove port",
		"host: 'unix:run/a.sock'":            `host: "unix:run/a.sock" is not an absolute path: expected a path such as unix:/run/app.sock`,
		"host: 'unix:///run/a.sock'":         `host: "unix:///run/a.sock" is not a canonical path: use "unix:/run/a.sock"`,
		"host: 'unix:/'":                     "host: the path is a directory: expected a socket path such as unix:/run/app.sock",
		"host: /run/a.sock":                  `host: "/run/a.sock" is not a host: use "unix:/run/a.sock" for the Unix socket`,
		"host: 'unix//run/a.sock'":           `host: "unix//run/a.sock" is not a host: use "unix:/run/a.sock" for the Unix socket`,
		"host: 'http://unix:/run/a.sock:/'": `host: "http://unix:/run/a.sock:/" is not a host: ` +
			`use "unix:/run/a.sock" for the Unix socket`,
		"mirror: {percent: 5}":               "mirror: missing host: set the mirror backend, such as {host: 10.0.0.9, port: 8000}",
		"mirror: {host: b, percent: 0}":      "mirror.percent: 0 is out of range: expected an integer from 1 to 100",
		"mirror: {host: 'unix:/run/a.sock'}": `mirror.host: a mirror cannot use a Unix socket: use a host name or an IP address`,
		"buffering: {max_bytes: 1GiB}":       `buffering.max_bytes: "1GiB" is out of range: expected a number of bytes from 0 to 67108864`,
		"buffering: true":                    `buffering: "true" is not valid here: expected a mapping such as {max_bytes: 1MiB}`,
	} {
		wantProblems(t, routeEntry(written), nil, at+want)
	}
}
