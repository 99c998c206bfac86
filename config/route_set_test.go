package config

import (
	"strings"
	"testing"
)

// PyServe sends all requests to the first entry.
func TestSharedRouteWarning(t *testing.T) {
	const shared = "server.reverse_proxy[1]: warning: matches the same requests as the entry on line 3; " +
		"nodes balance across both backends, whereas the Python server uses only the first: remove this entry, or list both under backends"
	for entries, want := range map[string]string{
		"- {path: /api, port: 1}\n- {path: /api/, port: 2}\n- {path: /api, port: 3}":            "4: " + shared,
		"- {port: 1}\n- {path: /, port: 1, ssl: true, host: b}":                                 "4: " + shared,
		"- {path: /api, port: 1}\n- {path: /api, port: 2, timeouts: {connect: 1s}}":             "",
		"- {path: /api, port: 1}\n- {path: /api, port: 2}\n- {path: /api, port: 3, sticky: {}}": "",
		"- {path: /api, backends: [{port: 1}]}\n- {path: /api, port: 2}":                        "",
		"- {path: /api, port: 1, methods: [GET]}\n- {path: /api, port: 2, methods: [GET]}":      "",
	} {
		var problems []string
		if want != "" {
			problems = append(problems, want)
		}
		wantProblems(t, "server:\n  reverse_proxy:\n  "+strings.ReplaceAll(entries, "\n", "\n  "), nil, problems...)
	}
}
