package nodetest

import (
	"bytes"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// Journal stores log lines of level Info and above.
type Journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *Journal) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(p)
}

func (j *Journal) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(j, nil)) }

// String returns the whole log.
func (j *Journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String()
}

// Has reports whether the log contains text.
func (j *Journal) Has(text string) bool { return strings.Contains(j.String(), text) }

// Lines returns the log lines that contain the given substring.
func (j *Journal) Lines(words string) []string {
	var found []string
	for line := range strings.Lines(j.String()) {
		if strings.Contains(line, words) {
			found = append(found, line)
		}
	}
	return found
}

// Withheld returns the number of suppressed failure log records, summed from the "withheld" attributes.
func (j *Journal) Withheld(t testing.TB) (sum int) {
	t.Helper()
	for _, line := range j.Lines("withheld=") {
		_, number, _ := strings.Cut(line, "withheld=")
		number, _, _ = strings.Cut(strings.TrimSpace(number), " ")
		n, err := strconv.Atoi(number)
		if err != nil {
			t.Fatal(err)
		}
		sum += n
	}
	return sum
}
