package proxy_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// TestOracle sends generated exchanges through both proxies. The seeds are fixed.
func TestOracle(t *testing.T) {
	n := uint64(2000) // connections, with one to three exchanges each
	if testing.Short() {
		n = 200
	}
	for _, trusted := range []bool{false, true} {
		t.Run(fmt.Sprintf("trusted %t", trusted), func(t *testing.T) {
			o := newOracle(t, trusted)
			eachSeed(t, n, func(seed uint64) { o.check(t, seed) })
		})
	}
}

// eachSeed calls check concurrently for the seeds from 1 to n. It stops after the first failure.
func eachSeed(t *testing.T, n uint64, check func(seed uint64)) {
	var last atomic.Uint64
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for seed := last.Add(1); seed <= n && !t.Failed(); seed = last.Add(1) {
				check(seed)
			}
		})
	}
	all.Wait()
}

// check compares the two proxies for the exchanges of a seed.
func (o *oracle) check(t *testing.T, seed uint64) {
	g := &generator{Rand: rand.New(rand.NewPCG(7, seed)), backend: o.backend.address()}
	requests, responses := g.exchanges()
	trial := o.play(t, requests, responses)
	if diff := trial.compare(differences); diff != "" {
		t.Errorf("seed %d: %s\n%s", seed, diff, trial.raw())
	}
}

// oracle is PyServe and the reference proxy, with the same backend.
type oracle struct {
	engine    *Proxy
	reference *referenceProxy
	backend   *oracleBackend
	number    atomic.Uint64
}

func newOracle(t *testing.T, trusted bool) *oracle {
	s := newOracleBackend(t)
	keep := To("/keep", s.Port())
	keep.Route.StripPath, keep.Route.PreserveHost = false, true
	o := &oracle{backend: s, reference: newReferenceProxy(t, s.address(), trusted)}
	var networks Settings
	if trusted {
		networks.Trusted = []string{"127.0.0.0/8"}
	}
	o.engine = StartWith(t, networks, To("/api", s.Port()), keep, RootSite(s.Port()))
	return o
}

// trial is the input of both proxies and the output of each.
type trial struct {
	requests, responses []string
	ours, theirs        transcript
}

// transcript is the output of one proxy, as raw bytes. For an HTTP/2 client, it also has the parsed responses.
type transcript struct {
	backend  []string // one element per request
	client   string
	messages []*message
	problem  error
}

// play sends the requests to PyServe and then to the reference proxy, each time in one write on a new connection.
func (o *oracle) play(t testing.TB, requests, responses []string) *trial {
	name := strconv.FormatUint(o.number.Add(1), 10)
	out := &trial{responses: responses}
	for i, r := range requests {
		first, rest, _ := strings.Cut(r, "\r\n")
		out.requests = append(out.requests, fmt.Sprintf("%s\r\n%s: %s %d\r\n%s", first, actName, name, i, rest))
	}
	out.ours = o.through(o.engine.Address, name, out.requests, responses)
	for range 3 { // on a loaded machine, net/http sometimes truncates a response that ends with the connection
		if out.theirs = o.through(o.reference.address, name, out.requests, responses); out.theirs.problem == nil {
			break
		}
	}
	return out
}

func (o *oracle) through(address, name string, requests, responses []string) transcript {
	return o.backend.show(name, responses, func() transcript { return speak(address, requests) })
}

// speak sends the requests over HTTP/1 and records the responses.
func speak(address string, requests []string) (out transcript) {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return transcript{problem: err}
	}
	c.SetDeadline(time.Now().Add(20 * time.Second))
	wrote := make(chan struct{})
	go func() {
		defer close(wrote)
		io.WriteString(c, strings.Join(requests, "")) // after an error, responses are missing
	}()
	out.client, out.problem = readResponses(c, requests)
	c.Close()
	<-wrote
	return out
}

// readResponses reads the responses to the requests. If the last request closes the connection, it reads until the end.
func readResponses(c net.Conn, requests []string) (raw string, err error) {
	in := bufio.NewReader(c)
	for _, r := range requests {
		method, _, _ := strings.Cut(r, " ")
		for {
			m, err := readMessage(in, method)
			raw += m.raw
			if err != nil {
				return raw, err
			}
			if m.status() >= 200 {
				break
			}
		}
	}
	last, err := parseMessages(requests[len(requests)-1])
	if err != nil || !last[0].closes() || last[0].asks("keep-alive") { // see "close with keep-alive"
		return raw, err
	}
	rest, err := io.ReadAll(in)
	return raw + string(rest), err
}

// raw returns the input and output of both proxies for a failure message.
func (s *trial) raw() string {
	var out strings.Builder
	show := func(what string, texts ...string) {
		for _, text := range texts {
			if len(text) > 2000 {
				text = text[:2000] + fmt.Sprintf("… (%d bytes)", len(text))
			}
			fmt.Fprintf(&out, "--- %s\n%q\n", what, text)
		}
	}
	show("request", s.requests...)
	show("response", s.responses...)
	show("to the backend, ours", s.ours.backend...)
	show("to the backend, theirs", s.theirs.backend...)
	show("to the client, ours", s.ours.client)
	show("to the client, theirs", s.theirs.client)
	return out.String()
}

// compare returns the first difference that made does not list, or "".
func (s *trial) compare(made []difference) string {
	if s.ours.problem != nil || s.theirs.problem != nil {
		return fmt.Sprintf("ours: %v, theirs: %v", s.ours.problem, s.theirs.problem)
	}
	parsed, err := s.parse()
	if err != nil {
		return err.Error()
	}
	for _, d := range made {
		d.normalize(parsed)
	}
	if diff := parsed.backend.differ(); diff != "" {
		return "to the backend: " + diff
	}
	if diff := parsed.client.differ(); diff != "" {
		return "to the client: " + diff
	}
	return ""
}

// parsedTrial is a trial as parsed messages.
type parsedTrial struct {
	requests, responses []*message
	backend, client     sides
}

// sides are the messages that the two proxies sent to the backend, or to the client.
type sides struct{ ours, theirs []*message }

func (s *trial) parse() (*parsedTrial, error) {
	var out parsedTrial
	var failed error
	read := func(into *[]*message, texts []string, methods []string) {
		for _, text := range texts {
			all, err := parseMessages(text, methods...)
			*into = append(*into, all...)
			failed = errors.Join(failed, err)
		}
	}
	read(&out.requests, s.requests, nil)
	read(&out.backend.ours, s.ours.backend, nil)
	read(&out.backend.theirs, s.theirs.backend, nil)
	var methods []string
	for i, r := range out.requests {
		method, _, _ := strings.Cut(r.first, " ")
		methods = append(methods, method)
		read(&out.responses, s.responses[i:i+1], methods[i:])
	}
	if out.client = (sides{s.ours.messages, s.theirs.messages}); out.client.ours == nil {
		read(&out.client.ours, []string{s.ours.client}, methods)
		read(&out.client.theirs, []string{s.theirs.client}, methods)
	}
	return &out, failed
}

func (s *sides) each(f func(*message)) {
	for _, m := range slices.Concat(s.ours, s.theirs) {
		f(m)
	}
}

func (s *sides) differ() string {
	for i := range max(len(s.ours), len(s.theirs)) {
		if i >= len(s.ours) || i >= len(s.theirs) {
			return fmt.Sprintf("ours sent %d messages, theirs %d", len(s.ours), len(s.theirs))
		}
		if ours, theirs := s.ours[i].String(), s.theirs[i].String(); ours != theirs {
			return fmt.Sprintf("message %d\nours   %.1000q\ntheirs %.1000q", i, ours, theirs)
		}
	}
	return ""
}

func (s *parsedTrial) all(f func(*message)) { s.backend.each(f); s.client.each(f) }

// finals calls f with each request, the backend's final response and the client's final responses from both proxies.
func (s *parsedTrial) finals(f func(request, response, ours, theirs *message)) {
	final := func(all []*message) []*message {
		return slices.DeleteFunc(slices.Clone(all), func(m *message) bool { return m.status() < 200 })
	}
	responses, ours, theirs := final(s.responses), final(s.client.ours), final(s.client.theirs)
	for i := range min(len(s.requests), len(responses), len(ours), len(theirs)) {
		f(s.requests[i], responses[i], ours[i], theirs[i])
	}
}

// continues returns the number of 100 responses before each final response.
func continues(all []*message) []int {
	counts := []int{0}
	for _, m := range all {
		switch {
		case m.status() == 100:
			counts[len(counts)-1]++
		case m.status() >= 200:
			counts = append(counts, 0)
		}
	}
	return counts
}
