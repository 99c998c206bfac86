package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"
)

// route returns a config with one route.
func route(path string, port int) string {
	return fmt.Sprintf("server:\n  host: 127.0.0.1\n  reverse_proxy:\n    - {path: %s, host: 127.0.0.1, port: %d}\n", path, port)
}

// decode parses the JSON output of a command.
func decode(t *testing.T, r result) map[string]any {
	t.Helper()
	var out map[string]any
	if err := json.Unmarshal([]byte(r.stdout), &out); err != nil {
		t.Fatalf("not JSON: %v\n%s%s", err, r.stdout, r.stderr)
	}
	return out
}

// checkKeys checks that a JSON object has the documented keys.
func checkKeys(t *testing.T, what string, object any, keys ...string) {
	t.Helper()
	m, ok := object.(map[string]any)
	if !ok {
		t.Errorf("%s is not an object: %v", what, object)
		return
	}
	for _, key := range keys {
		if _, ok := m[key]; !ok {
			t.Errorf("%s has no %q: %v", what, key, m)
		}
	}
}

func first(t *testing.T, list any) any {
	t.Helper()
	items, ok := list.([]any)
	if !ok || len(items) == 0 {
		t.Fatalf("no items: %v", list)
	}
	return items[0]
}

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
