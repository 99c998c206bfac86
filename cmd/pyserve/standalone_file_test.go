package main

import (
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/config/model"
)

func writeRoutes(t *testing.T, routes string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(file, []byte("server: {reverse_proxy: ["+routes+"]}"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestStartAndReloadAgree(t *testing.T) {
	for route, want := range map[string]string{
		`{methods: ["*"]}`:                "/",
		`{methods: [ANY]}`:                "/",
		`{methods: ["GET|POST"]}`:         "/ [GET,POST]",
		`{hosts: [_], port: 80}`:          "/",
		`{path: /api/*}`:                  "/api",
		`{path: /logs-*, methods: [ALL]}`: "/logs-*",
	} {
		for _, starting := range []bool{true, false} {
			resources, err := loadFile(configsource.Source{Main: writeRoutes(t, route)}, starting,
				slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatalf("%s: %v", route, err)
			}
			if got := slices.Collect(maps.Keys(resources.Routes)); !slices.Equal(got, []string{want}) {
				t.Errorf("%s, starting %v: got the routes %q, want %q", route, starting, got, want)
			}
		}
	}
}

func TestCompatibilityModeIsStartupOnly(t *testing.T) {
	file := writeRoutes(t, "{path: /api/*, respond: {status: 404}}, {path: /api}") // two routes in 0.1.0, a conflict today
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	if _, err := loadFile(configsource.Source{Main: file}, true, logger); err != nil {
		t.Errorf("at the start: %v", err)
	}
	if got, want := log.String(), "compatibility mode"; !strings.Contains(got, want) {
		t.Errorf("got the log %q, want %q in it", got, want)
	}
	if _, err := loadFile(configsource.Source{Main: file}, false, logger); err == nil {
		t.Error("a reload accepts the file")
	}
}

func loadFile(file configsource.Source, starting bool, logger *slog.Logger) (*model.Resources, error) {
	c, err := file.Load()
	if err != nil {
		return nil, err
	}
	return parseFile(c, starting, logger)
}
