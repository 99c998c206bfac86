package logging

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// "journalctl -p warning" filters by the priority prefix of each line.
func TestJournalGetsPriorities(t *testing.T) {
	for _, format := range []string{"text", "json"} {
		for _, journal := range []bool{true, false} {
			records := logTo(t, format, journal)
			for i, want := range []string{"<7>", "<6>", "<4>", "<3>"} {
				if got := strings.HasPrefix(records[i], want); got != journal || !journal && strings.HasPrefix(records[i], "<") {
					t.Errorf("%s, to the journal: %v: the record is %s, want it to begin with %s only in the journal",
						format, journal, records[i], want)
				}
			}
		}
	}
}

func TestFailureTextHasJournalPriority(t *testing.T) {
	for journal, want := range map[bool]string{true: "<3>pyserve: a\n<3>b\n", false: "pyserve: a\nb\n"} {
		if got := writtenTo(t, journal, func() { os.Stderr.WriteString(FailureText(errors.New("a\nb"))) }); got != want {
			t.Errorf("to the journal: %v: %q, want %q", journal, got, want)
		}
	}
}

// logTo returns the records of a process whose standard error is the journal, or a file.
func logTo(t *testing.T, format string, journal bool) []string {
	t.Helper()
	text := writtenTo(t, journal, func() {
		queue := &Queue{to: os.Stderr}
		defer queue.Flush("")
		logger, err := (&Options{Format: format, Level: "debug"}).Logger(queue)
		if err != nil {
			t.Fatal(err)
		}
		logger = logger.With("part", "test").WithGroup("group")
		logger.Debug("a")
		logger.Info("b\nc")
		logger.Warn("d")
		logger.Error("e")
	})
	lines := strings.Split(strings.TrimSpace(text), "\n")
	if len(lines) != 4 {
		t.Fatalf("%d lines: %s", len(lines), text)
	}
	return lines
}

// writtenTo returns what write writes to a standard error that is the journal, or a file.
func writtenTo(t *testing.T, journal bool, write func()) string {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		t.Fatal(err)
	}
	if !journal {
		stat.Ino++ // JOURNAL_STREAM was inherited from another process
	}
	t.Setenv("JOURNAL_STREAM", fmt.Sprintf("%d:%d", stat.Dev, stat.Ino))
	standardError := os.Stderr
	os.Stderr = file
	defer func() { os.Stderr = standardError }()
	write()
	text, err := os.ReadFile(file.Name())
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
