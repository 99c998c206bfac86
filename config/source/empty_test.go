package source

import (
	"strings"
	"testing"
)

func TestEmptyIncludedFile(t *testing.T) {
	for content, warns := range map[string]bool{
		"": true, " \t\r\n": true, "\uFEFF": true, "\xff\xfe": true, "# generated\r\n": true, "---\n...\n": true, "{}": true,
		"server:\n  reverse_proxy:\n": true, "server: {reverse_proxy: []}": false, "variables: {A: }": false,
	} {
		t.Run(content, func(t *testing.T) {
			tree{"main": "include: [more]\n" + oneRoute, "more": content}.enter(t)
			_, _, problems := parse(t, Options{Getenv: func(string) string { return "a" }}, "main")
			if warns {
				checkProblems(t, problems, "more:1: warning: the file is empty")
			} else {
				checkProblems(t, problems)
			}
		})
	}
}

func TestEmptySite(t *testing.T) {
	for _, files := range []string{"dist", "{dir: dist, spa: true}"} {
		t.Run(files, func(t *testing.T) {
			tree{"main": "server: {reverse_proxy: [{files: " + files + "}]}", "dist/.gitkeep": "", "dist/a/.cache/b": "b"}.enter(t)
			_, _, problems := parse(t, Options{}, "main")
			checkProblems(t, problems, `main:1: warning: "dist" has no files to publish`)
		})
	}
}

func TestShortFormOfFilesIsAPath(t *testing.T) {
	tree{
		"repo/main": "include: [a/routes]", "repo/a/routes": "server: {reverse_proxy: [{files: ./dist}]}",
		"repo/a/dist/index.html": "home", "repo/outside": "server: {reverse_proxy: [{files: ../private}]}", "private/a": "a",
	}.enter(t)
	t.Chdir("repo")
	c, _ := mustParse(t, Options{Trust: Untrusted}, "main")
	if !strings.Contains(string(c.Data), "a/dist") {
		t.Errorf("the directory is not relative to its file:\n%s", c.Data)
	}
	if _, resources, problems := parse(t, Options{Trust: Untrusted}, "outside"); resources != nil {
		t.Errorf("an untrusted config reads outside the working directory, with the problems %q", problems)
	}
}
