package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

const (
	// patience is the timeout for every wait. It is long enough that only a hang, not a busy machine, exceeds
	// it.
	patience  = 30 * time.Second
	pollEvery = 10 * time.Millisecond
	// Many checks run pyservectl, so polling backs off to maxPoll to avoid starving the cluster of CPU.
	maxPoll = 200 * time.Millisecond
)

// eventually polls until check returns no problem. It fails the test after patience. what describes the expected event.
func eventually(t testing.TB, what string, check func() (problem string)) {
	t.Helper()
	testenv.Poll(t, patience, maxPoll, what, check)
}

// registry holds the running processes, so that none outlives the tests.
type registry struct {
	mu      sync.Mutex // guards running
	running map[*process]struct{}
}

var started = &registry{running: map[*process]struct{}{}}

func (r *registry) add(p *process) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running[p] = struct{}{}
}

func (r *registry) remove(p *process) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.running, p)
}

// kill kills the remaining processes and returns their names.
func (r *registry) kill() []string {
	r.mu.Lock()
	var left []*process
	for p := range r.running {
		left = append(left, p)
	}
	r.mu.Unlock()
	var names []string
	for _, p := range left {
		names = append(names, p.name)
		p.cmd.Process.Kill()
		<-p.ended
	}
	return names
}

// output stores the output of a process.
type output struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// process is a child process. Its output is logged only if the test fails.
type process struct {
	name           string
	cmd            *exec.Cmd
	stdout, stderr output
	ended          chan struct{} // closed once the process has exited and its output is complete
}

// command describes a program to run.
type command struct {
	name    string // for messages
	program string
	args    []string
	dir     string   // working directory; a temporary one if empty
	env     []string // in addition to bareEnvironment
}

// launch starts a process that is killed when the test ends.
func launch(t *testing.T, c command) *process {
	t.Helper()
	testenv.TrackSource(t)
	p := &process{name: c.name, cmd: exec.Command(c.program, c.args...), ended: make(chan struct{})}
	if p.cmd.Dir = c.dir; c.dir == "" {
		p.cmd.Dir = t.TempDir()
	}
	p.cmd.Env = append(bareEnvironment(p.cmd.Dir), c.env...)
	p.cmd.Stdout, p.cmd.Stderr = &p.stdout, &p.stderr
	p.cmd.WaitDelay = 5 * time.Second
	p.cmd.SysProcAttr = diesWithUs()
	if err := p.cmd.Start(); err != nil {
		t.Fatalf("start %s: %v", c.name, err)
	}
	started.add(p)
	go func() {
		defer close(p.ended)
		p.cmd.Wait()
		started.remove(p)
	}()
	t.Cleanup(func() {
		p.kill()
		checkSane(t, p.name, p.stderr.String())
		if t.Failed() {
			t.Logf("%s: %s %s\nexit code %d\n--- stdout\n%s--- stderr\n%s---", p.name, c.program, strings.Join(c.args, " "),
				p.cmd.ProcessState.ExitCode(), tail(p.stdout.String()), tail(p.stderr.String()))
		}
	})
	return p
}

// checkSane searches a program's output for races and panics, which the exit code of a killed process would
// hide.
func checkSane(t *testing.T, name, stderr string) {
	t.Helper()
	for _, trace := range []string{"DATA RACE", "panic:", "fatal error:", "goroutine 1 ["} {
		if strings.Contains(stderr, trace) {
			t.Errorf("%s has a bug: %s\n%s", name, trace, tail(stderr))
			return
		}
	}
}

// bareEnvironment returns the variables that a process needs. The user's PYSERVE_ variables and ~/.pyserve must not
// affect the tests, except for those that select the I/O model to test.
func bareEnvironment(home string) []string {
	env := []string{"HOME=" + home, "NO_COLOR=1"}
	for _, name := range []string{
		"PATH", "TMPDIR", "GORACE", "GOCOVERDIR", "PYSERVE_WRITE_BATCHING", "PYSERVE_EVENT_LOOPS",
	} {
		if value, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+value)
		}
	}
	return env
}

func tail(text string) string {
	const most = 16 << 10
	if len(text) > most {
		return "…" + text[len(text)-most:]
	}
	return text
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	p.cmd.Process.Kill() // fails only if the process has already exited
	<-p.ended
}

func (p *process) signal(t *testing.T, s syscall.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		t.Fatalf("signal %s to %s: %v", s, p.name, err)
	}
}

// wait waits for the process to exit and returns its exit code, or -1 if it was killed by a signal.
func (p *process) wait(t *testing.T) int {
	t.Helper()
	timeout := time.NewTimer(patience + 30*time.Second) // a drain may take 30 s
	defer timeout.Stop()
	select {
	case <-p.ended:
	case <-timeout.C:
		t.Fatalf("%s does not end", p.name)
	}
	return p.cmd.ProcessState.ExitCode()
}

// stop sends SIGTERM and checks that the exit code is 0.
func (p *process) stop(t *testing.T) {
	t.Helper()
	p.signal(t, syscall.SIGTERM)
	if code := p.wait(t); code != 0 {
		t.Errorf("%s: exit code %d after SIGTERM, want 0", p.name, code)
	}
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// logs waits until standard error contains text.
func (p *process) logs(t *testing.T, text string) {
	t.Helper()
	eventually(t, p.name+" logs "+text, func() string {
		if strings.Contains(p.stderr.String(), text) {
			return ""
		}
		if p.hasEnded() {
			return "the process has ended"
		}
		return "not logged"
	})
}

// result is the exit code and output of a command.
type result struct {
	code           int
	stdout, stderr string
}

// runToEnd runs a command to completion.
func runToEnd(t *testing.T, c command, stdin string) result {
	t.Helper()
	testenv.TrackSource(t)
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience) // a large apply takes a minute on a busy machine
	defer cancel()
	cmd := exec.CommandContext(ctx, c.program, c.args...)
	if cmd.Dir = c.dir; c.dir == "" {
		cmd.Dir = t.TempDir()
	}
	// The tests run thousands of short commands, which are cheaper with fewer collections.
	cmd.Env = slices.Concat(bareEnvironment(cmd.Dir), []string{"GOGC=400"}, c.env)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.SysProcAttr = diesWithUs()
	cmd.WaitDelay = 5 * time.Second
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if ctx.Err() != nil {
		t.Fatalf("%s %s does not end\n%s%s", c.name, strings.Join(c.args, " "), &stdout, &stderr)
	}
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("run %s: %v", c.name, err)
	}
	checkSane(t, c.name, stderr.String())
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// expect checks the exit code, and that standard output or standard error contains each text.
func (r result) expect(t *testing.T, code int, texts ...string) result {
	t.Helper()
	if problem := r.problem(code, texts); problem != "" {
		t.Error(problem)
	}
	return r
}

// must is like expect but stops the test on failure.
func (r result) must(t *testing.T, code int, texts ...string) result {
	t.Helper()
	if problem := r.problem(code, texts); problem != "" {
		t.Fatal(problem)
	}
	return r
}

func (r result) problem(code int, texts []string) string {
	var problems []string
	if r.code != code {
		problems = append(problems, fmt.Sprintf("exit code %d, want %d", r.code, code))
	}
	for _, text := range texts {
		if !strings.Contains(r.stdout+r.stderr, text) {
			problems = append(problems, fmt.Sprintf("%q is missing", text))
		}
	}
	if problems == nil {
		return ""
	}
	return fmt.Sprintf("%s\n--- stdout\n%s--- stderr\n%s---", strings.Join(problems, "\n"), r.stdout, r.stderr)
}

// expectOneLine checks that a daemon failed to start with exit code 2 and one error line that contains the texts. Log
// lines before it are allowed.
func (r result) expectOneLine(t *testing.T, texts ...string) {
	t.Helper()
	if r.code != 2 {
		t.Errorf("exit code %d, want 2", r.code)
	}
	if r.stdout != "" {
		t.Errorf("an error must be on standard error, but standard output is\n%s", r.stdout)
	}
	lines := strings.Split(strings.TrimSuffix(r.stderr, "\n"), "\n")
	problems := slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return strings.HasPrefix(line, "time=") })
	if len(problems) != 1 || !strings.HasPrefix(problems[0], "pyserve: ") {
		t.Errorf("want one line that starts with \"pyserve: \", have\n%s", r.stderr)
	}
	for _, text := range texts {
		if !strings.Contains(problems[len(problems)-1], text) {
			t.Errorf("%q is missing in\n%s", text, r.stderr)
		}
	}
}
