package yamltext

import (
	"bytes"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
)

// conflictProblem reports git conflict markers.
func conflictProblem(text []byte) *Problem {
	for _, mark := range []string{"<<<<<<< ", ">>>>>>> "} {
		if at := bytes.Index(text, []byte(mark)); at >= 0 && (at == 0 || text[at-1] == '\n') {
			return problemAt(text, at,
				"unresolved merge conflict: "+
					"keep one of the two versions, and remove the lines with <<<<<<<, ======= and >>>>>>>")
		}
	}
	return nil
}

var (
	noSpaceAfterColon = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_-]*):(/?[^ /].*|/)$`)
	noSpaceAfterDash  = regexp.MustCompile(`^-([A-Za-z_][A-Za-z0-9_-]*:( .*)?)$`)
	equalsSign        = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_-]*) *= *(.*)$`)
	noColon           = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_-]*)( +[^ ]+)?$`)
)

// missingPunctuation reports a line that lacks ": " or "- ". yaml.v3 parses such a line as a multi-line scalar
// and reports the error at the next line that has a colon.
func missingPunctuation(document []byte, line int, reason string) *Problem {
	afterComment := strings.Contains(reason, "did not find expected key") // a comment ends the scalar
	isNext := afterComment || strings.Contains(reason, "mapping values are not allowed")
	if !isNext && !strings.Contains(reason, "could not find expected ':'") {
		return nil
	}
	lines := bytes.Split(document[:prefixLength(document, line)], []byte("\n"))
	line = min(line, len(lines))
	if isNext {
		line--
	}
	for ; line > 0; line-- {
		text := bytes.TrimSpace(lines[line-1])
		if len(text) > 0 && text[0] != '#' {
			break
		}
	}
	if line < 1 {
		return nil
	}
	text, _, hasComment := strings.Cut(string(lines[line-1]), " #")
	if afterComment && !hasComment {
		return nil
	}
	column := len(text) - len(strings.TrimLeft(text, " -")) + 1
	text = strings.TrimSpace(text)
	if m := noSpaceAfterDash.FindStringSubmatch(text); m != nil {
		return &Problem{Line: line, Column: column, Message: "missing space after the " +
			"hyphen: use " + visible.Quote("- "+m[1])}
	}
	text = strings.TrimLeft(strings.TrimPrefix(text, "- "), " ")
	message := ""
	if m := noSpaceAfterColon.FindStringSubmatch(text); m != nil {
		message = "missing space after the colon: use " + visible.Quote(m[1]+": "+m[2])
	} else if m := equalsSign.FindStringSubmatch(text); m != nil {
		message = `"=" is not a colon: use ` + visible.Quote(m[1]+": "+m[2])
	} else if m := noColon.FindStringSubmatch(text); m != nil {
		message = "missing colon: use " + visible.Quote(m[1]+":"+m[2])
	} else {
		return nil
	}
	return &Problem{Line: line, Column: column, Message: message}
}
