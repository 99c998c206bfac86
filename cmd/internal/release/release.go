// Package release determines the version of a PyServe program.
package release

import (
	"cmp"
	_ "embed"
	"regexp"
	"runtime/debug"
	"strings"
)

var (
	// next is the version of the next release. The Makefile also reads it.
	//
	//go:embed next.txt
	next string

	// archived holds a placeholder that "git archive" replaces with the output of "git describe" and the commit.
	//
	//go:embed archived.txt
	archived string
)

// Version returns the version set by the linker, or else the version of the source archive or module: a tag
// without its "v", such as 0.2.0, or NEXT-dev+COMMIT.
func Version(linked string) string {
	module := ""
	if build, ok := debug.ReadBuildInfo(); ok {
		module = build.Main.Version
	}
	return cmp.Or(linked, archiveVersion(archived), moduleVersion(module))
}

func development() string { return strings.TrimSpace(next) + "-dev" }

// archiveVersion parses archived.txt. It returns "" if the placeholder was not replaced.
func archiveVersion(text string) string {
	if strings.HasPrefix(text, "$") {
		return ""
	}
	described, commit, _ := strings.Cut(strings.TrimRight(text, "\r\n"), " ")
	if described == "" || afterTag.MatchString(described) {
		return development() + "+" + commit
	}
	return strings.TrimPrefix(described, "v")
}

var (
	afterTag      = regexp.MustCompile(`-\d+-g[0-9a-f]+$`)
	pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+dirty)?$`)
)

func moduleVersion(version string) string {
	if version == "" || version == "(devel)" {
		return development()
	}
	if m := pseudoVersion.FindStringSubmatch(version); m != nil {
		return development() + "+" + m[1] + strings.Replace(m[2], "+", ".", 1)
	}
	return strings.TrimPrefix(version, "v")
}
