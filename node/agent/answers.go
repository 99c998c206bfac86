package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/node/upstream/dns"
)

const (
	answersName   = "dns.json"
	answersFormat = 1
	// Changed DNS answers are saved at most once per answersInterval. Unchanged answers are saved every
	// answersRefresh, so that their age is approximately right after a restart.
	answersInterval, answersRefresh = time.Second, 10 * time.Minute
)

// answersFile holds the last DNS answers for backends, for a node that restarts while DNS is unreachable.
type answersFile struct {
	Format  int                    `json:"format"`
	Answers map[string]*dns.Answer `json:"answers"`
}

// answerStore saves a node's DNS answers. It is used by one goroutine.
type answerStore struct {
	path    string
	version uint64
	saved   time.Time
	exists  bool // the file has been written
	failed  bool
	foreign bool // the file has a newer format and must not be overwritten
}

// restoreAnswers passes the saved DNS answers to the node. It must be called before the first generation is
// prepared.
func (a *Agent) restoreAnswers() {
	a.answers.path = filepath.Join(a.options.DataDir, answersName)
	var file answersFile
	data, err := os.ReadFile(a.answers.path)
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	if a.answers.foreign = file.Format > answersFormat; a.answers.foreign {
		err = fmt.Errorf("file format %d requires a newer version of pyserve", file.Format)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			a.options.Logger.Warn("ignoring saved DNS answers", "file", a.answers.path, "error", err)
		}
		return
	}
	a.answers.exists = true
	a.options.Node.DNS().RestoreAnswers(file.Answers)
}

// keepAnswers saves the DNS answers until stop is closed, whether or not a control node is reachable.
func (a *Agent) keepAnswers(stop <-chan struct{}) {
	if a.answers.path == "" { // Boot was not called
		return
	}
	ticker := time.NewTicker(answersInterval)
	defer ticker.Stop()
	for {
		select {
		case <-stop:
			return
		case <-ticker.C:
			a.saveAnswers()
		}
	}
}

func (a *Agent) saveAnswers() {
	s, n := &a.answers, a.options.Node
	version := n.DNS().AnswersVersion()
	if s.foreign || n.Applied() == nil || n.Stopping() ||
		version == s.version && !s.failed && time.Since(s.saved) < answersRefresh {
		return
	}
	answers := n.DNS().Answers()
	if slices.Contains(slices.Collect(maps.Values(answers)), nil) && s.exists {
		return // a first lookup is still running, and the file may hold the only known answer
	}
	maps.DeleteFunc(answers, func(address string, a *dns.Answer) bool {
		return a == nil || len(a.Records) == 0 || strings.HasPrefix(address, "localhost:")
	})
	if s.version, s.saved = version, time.Now(); len(answers) == 0 && !s.exists {
		return
	}
	data, err := json.Marshal(answersFile{answersFormat, answers})
	if err == nil {
		err = datafile.WriteFile(s.path, data)
	}
	if err != nil && !s.failed {
		a.options.Logger.Warn("cannot save DNS answers; retrying", "error", err)
	}
	s.exists, s.failed = true, err != nil
}
