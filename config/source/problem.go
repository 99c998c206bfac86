package source

import (
	"fmt"
	"regexp"
	"sort"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/syntax"
)

// Problem is an error or a warning in one file of a config.
type Problem struct {
	File string
	config.Problem
}

// String returns "FILE:LINE: path: message".
func (p Problem) String() string { return p.File + ":" + p.Problem.String() }

// fileList is sorted by offset.
type fileList []*file

// find resolves a global line number, which includes its file's offset, to a file and line.
func (files fileList) find(line int) (*file, int) {
	f := files[max(0, sort.Search(len(files), func(i int) bool { return files[i].offset >= line })-1)]
	return f, max(1, line-f.offset)
}

// position formats a global line number as FILE:LINE.
func (files fileList) position(line int) string {
	f, line := files.find(line)
	return f.name + ":" + strconv.Itoa(line)
}

// report records a problem. Once [syntax.MaxProblems] problems have been recorded, it drops the problem unless
// it is the first error.
func (l *loader) report(p Problem) {
	if !p.Warning {
		l.errors++
	}
	if len(l.config.Problems) < syntax.MaxProblems || l.errors == 1 && !p.Warning {
		l.config.Problems = append(l.config.Problems, p)
	}
}

func (l *loader) problemf(warning bool, line int, path, format string, args ...any) {
	f, line := l.files.find(line)
	l.report(Problem{f.name, config.Problem{Line: line, Path: path, Message: fmt.Sprintf(format, args...), Warning: warning}})
}

func (l *loader) errorf(line int, path, format string, args ...any) {
	l.problemf(false, line, path, format, args...)
}

func (l *loader) warnf(line int, path, format string, args ...any) {
	l.problemf(true, line, path, format, args...)
}

// exceeded reports an error for an exceeded limit and stops loading. Only the first call has an effect.
func (l *loader) exceeded(line int, format string, args ...any) {
	if !l.full {
		l.full = true
		l.errorf(line, "", format, args...)
	}
}

// origins maps positions in the joined config to the source files.
type origins struct {
	single string // set only if the config is one unchanged file; the other fields are then unset
	files  fileList
	// lines holds the global line number of each joined line; see [fileList.find].
	lines []int
	// indexes holds, for each joined list, each item's index in its own file. The key is the list's path.
	indexes map[string][]int
}

func (o *origins) origin(line int) int { return o.lines[min(max(line, 1), len(o.lines))-1] }

var (
	// lineReference matches a message's reference to another line of the config. It also matches quoted text and
	// references to lines of other files, so that those can be skipped.
	lineReference = regexp.MustCompile(`"(?:[^"\\]|\\.)*"(?:, line \d+.*)?|\bline \d+ of \S*[./]\S+|\bline \d+`)
	listIndex     = regexp.MustCompile(`^([^\[]+)\[(\d+)\]`)
)

// Locate maps a problem in [Config.Data] to its original file and line.
func (c *Config) Locate(p config.Problem) Problem {
	o := c.origins
	if o.single != "" {
		return Problem{o.single, p}
	}
	f, line := o.files.find(o.origin(p.Line))
	p.Line, p.Column = line, 0
	if m := listIndex.FindStringSubmatch(p.Path); m != nil {
		if i, _ := strconv.Atoi(m[2]); i < len(o.indexes[m[1]]) {
			p.Path = fmt.Sprintf("%s[%d]%s", m[1], o.indexes[m[1]][i], p.Path[len(m[0]):])
		}
	}
	p.Message = lineReference.ReplaceAllStringFunc(p.Message, func(found string) string {
		n, err := strconv.Atoi(strings.TrimPrefix(found, "line "))
		if err != nil || n > len(o.lines) {
			return found
		}
		other, line := o.files.find(o.origin(n))
		if other == f {
			return "line " + strconv.Itoa(line)
		}
		return o.files.position(o.origin(n))
	})
	return Problem{f.name, p}
}
