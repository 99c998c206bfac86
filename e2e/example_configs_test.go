package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestExampleConfigsAreValidWithoutWarnings(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../examples/configs/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d examples and the error %v, want some examples", len(files), err)
	}
	for _, file := range append(files, "../cmd/internal/packaging/config.yaml") {
		validate := command{name: "pyservectl", program: programs.pyservectl, args: []string{"validate", "-"}}
		r := runToEnd(t, validate, read(t, file)).expect(t, 0, "is valid")
		if got := r.stdout + r.stderr; strings.Contains(got, "warning") {
			t.Errorf("%s: got\n%swant no warning", file, got)
		}
	}
}

func TestRepositoryExampleIsValidWithoutWarnings(t *testing.T) {
	t.Parallel()
	const dir = "../examples/repository/"
	for _, config := range []string{"cluster.yaml", "teams/shop", "teams/blog"} {
		for _, values := range []string{"staging", "production"} {
			paths := []string{dir + config, dir + "environments/" + values + ".env"}
			for i := range paths {
				var err error
				if paths[i], err = filepath.Abs(paths[i]); err != nil {
					t.Fatal(err)
				}
			}
			validate := command{name: "pyservectl", program: programs.pyservectl, env: []string{"SHOP_API_TOKEN=token"},
				args: []string{"validate", paths[0], "--var-file", paths[1]}}
			r := runToEnd(t, validate, "").expect(t, 0, "is valid")
			if got := r.stdout + r.stderr; strings.Contains(got, "warning") {
				t.Errorf("%s in %s: got\n%swant no warning", config, values, got)
			}
		}
	}
}
