package e2e

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// tally counts exchanges by kind of traffic.
type tally struct {
	mu     sync.Mutex // guards counts
	counts map[string]int
}

func (t *tally) add(kind string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[kind]++
}

func (t *tally) of(kind string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.counts[kind]
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var texts []string
	for _, kind := range slices.Sorted(maps.Keys(t.counts)) {
		texts = append(texts, fmt.Sprintf("%s %d", kind, t.counts[kind]))
	}
	return strings.Join(texts, ", ")
}

// exchangePlan describes a request and its desired response.
type exchangePlan struct {
	id, method, path string
	up, down         int // body sizes
	upChunks         bool
	downChunks       bool
	delay            time.Duration
	slow             bool // the response body is sent in small pieces
	early            bool // the response does not wait for the request body
	expect           bool // the request body waits for 100 Continue
}

// fields returns the headers that describe the exchange to the backend.
func (o exchangePlan) fields() [][2]string {
	f := [][2]string{{idField, o.id}, {wantField, strconv.Itoa(o.down)}}
	if o.up > 0 {
		f = append(f, [2]string{sizeField, strconv.Itoa(o.up)})
	}
	if o.downChunks {
		f = append(f, [2]string{chunksField, "1"})
	}
	if o.slow {
		f = append(f, [2]string{slowField, "1"})
	}
	if o.early {
		f = append(f, [2]string{earlyField, "1"})
	}
	if o.expect {
		f = append(f, [2]string{"Expect", "100-continue"})
	}
	if o.delay > 0 {
		f = append(f, [2]string{delayField, o.delay.String()})
	}
	return f
}

// repeatable reports whether a node may retry the request. It cannot replay a body.
func (o exchangePlan) repeatable() bool {
	return o.method == http.MethodGet || o.method == http.MethodHead
}

// head returns the request head in HTTP/1.1 format.
func (o exchangePlan) head() string {
	text := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: soak.example.com\r\n", o.method, o.path)
	for _, f := range o.fields() {
		text += f[0] + ": " + f[1] + "\r\n"
	}
	switch {
	case o.upChunks:
		text += "Transfer-Encoding: chunked\r\nTrailer: " + endField + "\r\n"
	case o.up > 0:
		text += "Content-Length: " + strconv.Itoa(o.up) + "\r\n"
	}
	return text + "\r\n"
}

// payload returns the request body in HTTP/1.1 format. Chunks have random sizes.
func (s *soak) payload(o exchangePlan, r *rand.Rand) []byte {
	body := s.body(o.id, "up", o.up)
	if !o.upChunks {
		return body
	}
	var out []byte
	for len(body) > 0 {
		n := min(len(body), 1+r.IntN(1<<(1+r.IntN(16))))
		out = append(append(fmt.Appendf(out, "%x\r\n", n), body[:n]...), "\r\n"...)
		body = body[n:]
	}
	return fmt.Appendf(out, "0\r\n%s: %s\r\n\r\n", endField, o.id)
}

// wrong is an error that a backend outage cannot explain.
type wrong struct{ error }

func wrongly(format string, args ...any) error { return wrong{fmt.Errorf(format, args...)} }

// check reads a response and compares all of it with the plan.
func (s *soak) check(response *http.Response, o exchangePlan) error {
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return fmt.Errorf("status %d: %s", response.StatusCode, text)
	}
	if got := response.Header.Get(idField); got != o.id {
		return wrongly("the response belongs to the request %q", got)
	}
	if o.method == http.MethodHead {
		if response.ContentLength != int64(o.down) {
			return wrongly("the response to HEAD has Content-Length %d, want %d", response.ContentLength, o.down)
		}
		o.down = 0
	}
	body := &comparison{want: s.body(o.id, "down", o.down)}
	_, err := io.Copy(body, response.Body)
	switch {
	case errors.Is(err, errWrongByte):
		return wrong{err}
	case err != nil:
		return fmt.Errorf("after %d of %d bytes of the response: %w", body.have, o.down, err)
	case body.missing() > 0:
		return wrongly("the response ended regularly, but %d of %d bytes are missing", body.missing(), o.down)
	case o.downChunks && response.Trailer.Get(endField) != o.id:
		return wrongly("the response's trailer is %v", response.Trailer)
	}
	return nil
}

// judge records the result of an exchange and reports a violation if it failed without cause. A retryable
// request gets two attempts on different backends, so it may fail only after two outages during the exchange,
// or one after the response has started. For other requests one outage is enough. Requests to /steady must
// never fail.
func (s *soak) judge(kind string, o exchangePlan, began time.Time, err error) {
	_, responding := s.responding.LoadAndDelete(o.id)
	if err == nil {
		s.done.add(kind)
		return
	}
	met := 0
	if strings.HasPrefix(o.path, mixedRoute) {
		met = s.outages.since(began)
	}
	text := fmt.Sprintf("%s: %s %s %s, with %d and %d bytes, in %s, during %d outages (response started: %t): %v",
		kind, o.method, o.path, o.id, o.up, o.down, time.Since(began).Round(time.Millisecond), met, responding, err)
	var never wrong
	switch excusable := met > 1 || met == 1 && (responding || !o.repeatable()); {
	case !excusable || errors.As(err, &never):
		s.violation("%s", text)
	case !responding && o.repeatable():
		s.t.Logf("excused by two outages: %s", text)
		fallthrough
	default:
		s.excused.add(kind)
	}
}
