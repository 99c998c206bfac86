package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// oracleBackend is the backend of both proxies. It sends the responses of the act that a request names, and
// records the request.
type oracleBackend struct {
	*nodetest.RawBackend
	acts sync.Map // name → *act
}

// act holds the responses for the requests of one connection, and the requests that the backend received.
type act struct {
	responses []string
	mu        sync.Mutex
	got       []string
}

// actName is the request header that selects the response. It holds the act's name and the request's index.
const actName = "X-Act"

func newOracleBackend(t testing.TB) *oracleBackend {
	s := &oracleBackend{}
	s.RawBackend = nodetest.NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		for s.play(c, in) {
		}
	})
	return s
}

// show runs client while the backend serves the act. It adds the requests that the backend received to the transcript.
func (s *oracleBackend) show(name string, responses []string, client func() transcript) transcript {
	a := &act{responses: responses, got: make([]string, len(responses))}
	s.acts.Store(name, a)
	defer s.acts.Delete(name)
	out := client()
	a.mu.Lock()
	defer a.mu.Unlock()
	out.backend = slices.Clone(a.got)
	return out
}

func (s *oracleBackend) address() string { return "127.0.0.1:" + Itoa(s.Port()) }

// play responds to one request and reports whether the connection stays open.
func (s *oracleBackend) play(c net.Conn, in *bufio.Reader) bool {
	request, err := readFirst(in, "")
	if err != nil {
		return false
	}
	var name string
	var number int
	if _, err := fmt.Sscan(request.get(actName), &name, &number); err != nil {
		return false
	}
	found, ok := s.acts.Load(name)
	if !ok {
		return false
	}
	a := found.(*act)
	method, _, _ := strings.Cut(request.first, " ")
	responses, err := parseMessages(a.responses[number], method)
	if err != nil {
		return false
	}
	if request.get("Expect") != "" && request.how != boundNot {
		for len(responses) > 1 {
			io.WriteString(c, responses[0].raw)
			responses = responses[1:]
		}
	}
	err = request.readBody(in)
	a.mu.Lock()
	a.got[number] += request.raw
	a.mu.Unlock()
	if err != nil {
		return false
	}
	for _, response := range responses {
		io.WriteString(c, response.raw)
	}
	return !responses[len(responses)-1].closes()
}
