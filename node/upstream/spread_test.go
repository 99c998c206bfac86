//lint:file-ignore SA1019 http.Server, which is to replace http2.Server, serves only listeners, and these tests have pipes.

package upstream

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	library "golang.org/x/net/http2"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/wire/http2"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// spreadTest is a backend in virtual time, on a machine that allows four parallel connections.
type spreadTest struct {
	*testing.T
	b     *Backend
	as    Identity
	dials atomic.Int64
	// beforeDial, if set, can delay or fail a dial.
	beforeDial func(context.Context) error
	open       []*Conn
}

func runSpreadTest(t *testing.T, o Options, streamLimit uint32, test func(*spreadTest)) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &spreadTest{T: t}
		s.b, _ = streamBackend(t, o, streamLimit, func(http.ResponseWriter, *http.Request) {})
		r := s.b.registry
		r.parallelConns = 4
		dial := r.options.DialContext
		r.options.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			s.dials.Add(1)
			if s.beforeDial != nil {
				if err := s.beforeDial(ctx); err != nil {
					return nil, err
				}
			}
			return dial(ctx, network, address)
		}
		defer func() { closeAll(s.open) }()
		test(s)
	})
}

// add opens n streams, a millisecond apart.
func (s *spreadTest) add(n int) {
	s.Helper()
	for range n {
		c := s.b.TakeStream(0, s.as)
		if c == nil {
			var err error
			if c, err = s.b.OpenStream(s.Context(), s.as); err != nil {
				s.Fatal(err)
			}
		}
		s.open = append(s.open, c)
		s.advance(time.Millisecond)
	}
}

func (s *spreadTest) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// want checks the number of streams on each connection.
func (s *spreadTest) want(want ...int) {
	s.Helper()
	var got []int
	for _, c := range s.b.shared.conns() {
		open, _ := c.Streams()
		got = append(got, open)
	}
	if !slices.Equal(got, want) {
		s.Fatalf("streams per connection = %v, want %v", got, want)
	}
}

func (s *spreadTest) wantDials(want int64) {
	s.Helper()
	if got := s.dials.Load(); got != want {
		s.Fatalf("dials = %d, want %d", got, want)
	}
}

func TestParallelConnsFollowCores(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for cores, want := range map[int]int{2: 1, 7: 1, 8: 2, 32: 8} {
		runtime.GOMAXPROCS(cores)
		r := NewRegistry(Options{})
		r.Close()
		if r.parallelConns != want {
			t.Errorf("%d cores: %d parallel connections, want %d", cores, r.parallelConns, want)
		}
	}
}

func TestBusyConnectionsGetAnother(t *testing.T) {
	runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
		s.add(64)
		s.want(64)
		s.add(1)
		s.want(65, 0)
		s.add(64)
		s.want(65, 64)
		s.add(271)
		s.want(100, 100, 100, 100)
		if got := s.b.InFlight(); got != 400 {
			s.Errorf("in flight = %d, want 400", got)
		}
	})
}

func TestStreamLimitOverridesParallelConns(t *testing.T) {
	runSpreadTest(t, Options{}, 100, func(s *spreadTest) {
		s.add(590)
		s.want(100, 100, 100, 100, 100, 90)
	})
}

func TestNoExtraDial(t *testing.T) {
	t.Run("low stream limit", func(t *testing.T) {
		runSpreadTest(t, Options{}, 64, func(s *spreadTest) {
			s.add(128)
			s.want(64, 64)
		})
	})
	for name, prepare := range map[string]func(*spreadTest){
		"few cores":      func(s *spreadTest) { s.b.registry.parallelConns = 1 },
		"PROXY protocol": func(s *spreadTest) { s.as.ProxyHeader = "client" },
		"near MaxConns":  func(s *spreadTest) { s.b.registry.open.Add(49) },
	} {
		t.Run(name, func(t *testing.T) {
			runSpreadTest(t, Options{MaxConns: 100}, 1000, func(s *spreadTest) {
				prepare(s)
				s.add(200)
				s.want(200)
			})
		})
	}
	t.Run("no keep-alive", func(t *testing.T) {
		runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
			s.add(64)
			s.b.TakeStream(-1, s.as)
			s.advance(time.Second)
			s.want(65)
		})
	})
}

func TestServerNamesSpreadSeparately(t *testing.T) {
	runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
		name := []byte("a.example")
		s.as.Name = name
		s.add(64)
		s.b.TakeStream(0, s.as)
		name[0] = 'b' // the request's buffer is reused during the dial
		s.advance(time.Second)
		s.add(10)
		s.want(65, 0, 10)

		name[0] = 'a'
		s.add(5)
		s.want(65, 5, 10)
	})
}

func TestSurplusConnectionsExpire(t *testing.T) {
	runSpreadTest(t, Options{IdleTimeout: 4 * time.Second}, 1000, func(s *spreadTest) {
		s.add(200)
		lasting := s.open[100] // such as a gRPC stream
		for _, c := range s.open {
			if c != lasting {
				c.Close()
			}
		}
		for range 6 {
			s.b.TakeStream(0, s.as).Keep(0)
			s.advance(time.Second)
		}
		s.want(0, 1)
		fetch(s.T, lasting)
	})
}

func TestRetiredConnectionIsReplaced(t *testing.T) {
	runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
		s.add(400)
		s.open[0].on.Retire() // as after a GOAWAY, with streams that stay open
		s.add(66)
		s.want(100, 101, 100, 100, 65)
		s.wantDials(5)
	})
}

func TestFailedExtraDialIsHarmless(t *testing.T) {
	failed := func(_ *Backend, err error) { t.Errorf("reported as a failure: %v", err) }
	runSpreadTest(t, Options{Failed: failed}, 1000, func(s *spreadTest) {
		s.add(64)
		s.beforeDial = func(context.Context) error { return syscall.ECONNREFUSED }
		s.add(100)
		s.want(164)
		s.wantDials(2)
		if got := s.b.Counters().ConnectFailures; got != 0 {
			s.Errorf("connect failures = %d, want 0", got)
		}

		s.beforeDial = nil
		s.advance(extraDialBackoff)
		s.add(2)
		s.want(165, 1)
	})
}

func TestNothingWaitsForAnExtraDial(t *testing.T) {
	runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
		s.add(64)
		s.beforeDial = func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		begun := time.Now()
		s.add(100)
		s.wantDials(2)
		for _, c := range s.open {
			c.Close()
		}
		if got := s.b.InFlight(); got != 0 {
			s.Errorf("in flight = %d, want 0, so that a drain ends", got)
		}

		s.b.registry.Close()
		if got, want := time.Since(begun), 100*time.Millisecond; got != want {
			s.Errorf("the requests and Close took %v, want %v", got, want)
		}
	})
}

func TestExtraConnectionOfReleasedBackendCloses(t *testing.T) {
	runSpreadTest(t, Options{}, 1000, func(s *spreadTest) {
		s.add(64)
		s.beforeDial = func(context.Context) error {
			s.b.Release()
			return nil
		}
		s.add(1)
		s.wantDials(2)
		if got := s.b.registry.open.Load(); got != 1 {
			s.Errorf("open connections = %d, want only the one with streams", got)
		}
	})
}

func TestExtraDialThatSelectsHTTP1(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	r := NewRegistry(Options{})
	defer r.Close()
	port := uint32(server.Listener.Addr().(*net.TCPAddr).Port)
	b, err := r.Acquire(Spec{Host: "127.0.0.1", Port: port, TLS: &resourcev1.BackendTls{InsecureSkipVerify: true}})
	if err != nil {
		t.Fatal(err)
	}

	if err := b.dialExtra(t.Context(), Identity{offer: offerBoth}, 0); err != errChoseHTTP1 {
		t.Errorf("got %v, want %v", err, errChoseHTTP1)
	}
	if open, busy := b.Counters().Open, b.InFlight(); open != 0 || busy != 0 {
		t.Errorf("%d connections open and %d in flight, want none", open, busy)
	}
}

// TestStreamsOnManyCores sends requests from 32 cores, while the server ends each connection with a GOAWAY.
func TestStreamsOnManyCores(t *testing.T) {
	const workers, requests, perConnection = 32, 30, 150
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(workers))
	var serving sync.WaitGroup
	defer serving.Wait()
	r := NewRegistry(Options{DialContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		var served atomic.Int64
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if served.Add(1) == perConnection {
				w.Header().Set("Connection", "close")
			}
		})
		server := &library.Server{MaxConcurrentStreams: 1000}
		serving.Go(func() { server.ServeConn(far, &library.ServeConnOpts{Handler: handler}) })
		return near, nil
	}})
	defer r.Close()
	b, err := r.Acquire(Spec{Host: "10.0.0.1", Port: 1})
	if err != nil {
		t.Fatal(err)
	}

	var held []*Conn
	testenv.Eventually(t, "there are three connections", func() bool {
		for len(held) < 2*busyStreams {
			held = append(held, openStream(t, b))
		}
		held = append(held, openStream(t, b))
		return len(b.shared.conns()) >= 3
	})
	var working sync.WaitGroup
	for range workers {
		working.Go(func() {
			for range requests {
				err := getOverHTTP2(t.Context(), b)
				for errors.Is(err, http2.ErrUnprocessed) {
					err = getOverHTTP2(t.Context(), b)
				}
				if err != nil {
					t.Error(err)
				}
				b.expireShared(0)
			}
		})
	}
	working.Wait()

	for _, c := range held {
		c.Close()
	}
	r.abandoned.Wait()
	if got := b.InFlight(); got != 0 {
		t.Errorf("in flight = %d, want 0", got)
	}
	for i, c := range b.shared.conns() {
		if got := c.streams.Load(); got != 0 {
			t.Errorf("connection %d counts %d streams, want 0", i, got)
		}
	}
}

func getOverHTTP2(ctx context.Context, b *Backend) (err error) {
	c := b.TakeStream(0, Identity{})
	if c == nil {
		if c, err = b.OpenStream(ctx, Identity{}); err != nil {
			return err
		}
	}
	defer c.Keep(0)
	if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"); err != nil {
		return err
	}
	text, err := io.ReadAll(c)
	if err == nil && !strings.HasPrefix(string(text), "HTTP/1.1 200") {
		return errors.New("unexpected response: " + string(text))
	}
	return err
}
