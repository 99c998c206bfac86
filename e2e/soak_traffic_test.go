package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	mixedRoute  = "/mixed"
	steadyRoute = "/steady"
	longTunnel  = "long tunnel"
)

// kind is a kind of traffic. Its weight is relative to the others.
type kind struct {
	name   string
	weight int
	do     func(w *worker, name string)
}

// worker performs sequential exchanges with one node.
type worker struct {
	*soak
	ctx    context.Context
	r      *rand.Rand
	name   string
	number int
	node   string // address
	wire   *wire  // persistent HTTP/1.1 connection, or nil
	h2     *http.Client
}

// traffic starts all workers. They stop when ctx is done.
func (s *soak) traffic(ctx context.Context, running *sync.WaitGroup) {
	http1, http2, tunnels := 5, 3, 4
	if s.length <= shortSoak {
		http1, http2, tunnels = 3, 2, 2
	}
	for _, n := range s.cluster.nodes {
		client := s.http2Client()
		add := func(many int, name string, work func(*worker)) {
			for i := range many {
				name := fmt.Sprintf("%s-%s%d", n.name, name, i)
				stream := uint64(len(name))<<32 + uint64(n.listen[len(n.listen)-1])<<16 + uint64(name[3])<<8 + uint64(i)
				w := &worker{soak: s, ctx: ctx, r: rand.New(rand.NewPCG(s.seed, stream)), name: name, node: n.listen, h2: client}
				running.Go(func() { work(w) })
			}
		}
		add(http1, "a", func(w *worker) { w.work(kindsOfHTTP1()) })
		add(http2, "b", func(w *worker) { w.work(kindsOfHTTP2()) })
		add(tunnels, "t", (*worker).talk)
		s.t.Cleanup(client.CloseIdleConnections)
	}
}

// work performs random exchanges of the given kinds until ctx is done.
func (w *worker) work(kinds []kind) {
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	for pause(w.ctx, time.Duration(1+w.r.IntN(4000))*time.Microsecond) {
		at := w.r.IntN(total)
		i := slices.IndexFunc(kinds, func(k kind) bool { at -= k.weight; return at < 0 })
		kinds[i].do(w, kinds[i].name)
	}
	w.closeWire()
	w.h2.CloseIdleConnections()
}

func (w *worker) closeWire() {
	if w.wire != nil {
		w.wire.conn.Close()
		w.wire = nil
	}
}

// plan returns a request with a new ID and the given method and body sizes.
func (w *worker) plan(method string, up, down int) exchangePlan {
	w.number++
	return exchangePlan{id: fmt.Sprintf("%s-%d", w.name, w.number), method: method, path: mixedRoute + "/x", up: up, down: down}
}

// chunky randomly selects chunked encoding for each body.
func (w *worker) chunky(o exchangePlan) exchangePlan {
	o.upChunks = o.up > 0 && w.r.IntN(2) == 0
	o.downChunks = w.r.IntN(2) == 0
	return o
}

// kindsOfHTTP1 returns the kinds of HTTP/1.1 traffic.
func kindsOfHTTP1() []kind {
	return []kind{
		{"small", 40, func(w *worker, name string) { w.exchange(name, w.plan(http.MethodGet, 0, w.r.IntN(500))) }},
		{"16 KiB down", 8, func(w *worker, name string) { w.exchange(name, w.chunky(w.plan(http.MethodGet, 0, 16<<10))) }},
		{"1 MiB down", 4, func(w *worker, name string) { w.exchange(name, w.chunky(w.plan(http.MethodGet, 0, 1<<20))) }},
		{"16 KiB up", 6, func(w *worker, name string) { w.exchange(name, w.chunky(w.plan(http.MethodPost, 16<<10, 100))) }},
		{"1 MiB up", 4, func(w *worker, name string) { w.exchange(name, w.chunky(w.plan(http.MethodPost, 1<<20, 100))) }},
		{"both ways", 4, func(w *worker, name string) {
			w.exchange(name, w.chunky(w.plan(http.MethodPut, 1+w.r.IntN(200<<10), w.r.IntN(200<<10))))
		}},
		{"late response", 3, func(w *worker, name string) {
			o := w.plan(http.MethodGet, 0, 300)
			o.delay = between(w.r, time.Millisecond, 300*time.Millisecond)
			w.exchange(name, o)
		}},
		{"response in small pieces", 2, func(w *worker, name string) {
			o := w.plan(http.MethodGet, 0, 50<<10)
			o.slow = true
			w.exchange(name, o)
		}},
		{"no body", 3, func(w *worker, name string) { w.exchange(name, w.plan(http.MethodHead, 0, w.r.IntN(500))) }},
		{"early response", 2, func(w *worker, name string) {
			o := w.chunky(w.plan(http.MethodPost, 1+w.r.IntN(1<<20), 100))
			o.early = true
			w.exchange(name, o)
		}},
		{"expectation", 2, (*worker).expectation},
		{"pipelined", 4, (*worker).pipeline},
		{"slow client", 2, (*worker).slowly},
		{"events", 2, (*worker).events},
		{"WebSocket", 4, (*worker).webSocket},
		{"cut head", 4, (*worker).cutHead},
		{"cut upload", 3, (*worker).cutUpload},
		{"cut download", 3, (*worker).cutDownload},
		{"cut wait", 3, (*worker).cutWait},
	}
}

// wire is an HTTP/1.1 connection.
type wire struct {
	conn net.Conn
	raw  *net.TCPConn // the connection underneath TLS
	in   *bufio.Reader
}

// dial opens a connection. Nodes are never killed, so on failure it reports a violation and returns nil.
func (w *worker) dial() *wire {
	nc, err := net.DialTimeout("tcp", w.node, patience)
	if err != nil {
		w.violation("%v", err)
		return nil
	}
	conn := nc
	if w.tls != nil {
		secure := tls.Client(nc, w.tls)
		conn = secure
		secure.SetDeadline(time.Now().Add(patience))
		if err := secure.Handshake(); err != nil {
			w.violation("TLS handshake with %s: %v", w.node, err)
			nc.Close()
			return nil
		}
	}
	conn.SetDeadline(time.Now().Add(2 * patience))
	return &wire{conn, nc.(*net.TCPConn), bufio.NewReader(conn)}
}

// leave closes a connection abruptly, with FIN or RST and no TLS alert.
func (w *worker) leave(c *wire) {
	if w.r.IntN(2) == 0 {
		c.raw.SetLinger(0)
	}
	c.raw.Close()
}

// read reads a response. closes reports whether the connection cannot be reused.
func (w *worker) read(c *wire, o exchangePlan) (closes bool, err error) {
	response, err := http.ReadResponse(c.in, &http.Request{Method: o.method})
	if err != nil {
		return true, fmt.Errorf("read the response: %w", err)
	}
	err = w.check(response, o)
	return err != nil || response.Close, err
}

// exchange performs one exchange on the persistent connection.
func (w *worker) exchange(kind string, o exchangePlan) { w.exchanges(kind, []exchangePlan{o}) }

// exchanges pipelines several requests and checks that the responses arrive in order.
func (w *worker) exchanges(kind string, plans []exchangePlan) {
	if w.wire == nil {
		if w.wire = w.dial(); w.wire == nil {
			return
		}
	}
	began := time.Now()
	w.wire.conn.SetDeadline(began.Add(2 * patience))
	var text []byte
	for _, o := range plans {
		text = append(append(text, o.head()...), w.payload(o, w.r)...)
	}
	// The node may respond, usually with an error, before the whole request is sent. That response is more useful than
	// the write error.
	_, sendErr := w.wire.conn.Write(text)
	for _, o := range plans {
		closes, err := w.read(w.wire, o)
		if err != nil && sendErr != nil {
			err = fmt.Errorf("%w (send: %v)", err, sendErr)
		}
		w.judge(kind, o, began, err)
		if closes {
			w.closeWire()
			return // a real client would now retry the remaining requests
		}
	}
}

// expectation sends a body after 100 Continue.
func (w *worker) expectation(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer c.conn.Close()
	began := time.Now()
	o := w.chunky(w.plan(http.MethodPost, 1+w.r.IntN(100<<10), 100))
	o.expect = true
	io.WriteString(c.conn, o.head())
	response, err := http.ReadResponse(c.in, nil)
	switch {
	case err != nil:
	case response.StatusCode == http.StatusContinue:
		c.conn.Write(w.payload(o, w.r)) // after a write error, the response contains the reason
		_, err = w.read(c, o)
	default: // an error response, without 100 Continue
		err = w.check(response, o)
	}
	w.judge(kind, o, began, err)
}

func (w *worker) pipeline(kind string) {
	var plans []exchangePlan
	for range 2 + w.r.IntN(4) {
		plans = append(plans, w.plan(http.MethodGet, 0, w.r.IntN(onePiece)))
	}
	w.exchanges(kind, plans)
}

// slowly sends a request head in pieces and reads the response slowly.
func (w *worker) slowly(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer c.conn.Close()
	began := time.Now()
	o := w.plan(http.MethodGet, 0, 400<<10)
	head := []byte(o.head())
	for len(head) > 0 {
		n := min(len(head), 20+w.r.IntN(100))
		c.conn.Write(head[:n])
		head = head[n:]
		pause(w.ctx, between(w.r, time.Millisecond, 50*time.Millisecond))
	}
	c.in = bufio.NewReader(&slowReader{c.conn, w, 40})
	_, err := w.read(c, o)
	w.judge(kind, o, began, err)
}

// slowReader reads small pieces with pauses, a limited number of times.
type slowReader struct {
	net.Conn
	w    *worker
	left int
}

func (s *slowReader) Read(p []byte) (int, error) {
	if s.left > 0 {
		s.left--
		pause(s.w.ctx, 5*time.Millisecond)
		p = p[:min(len(p), 2000)]
	}
	return s.Conn.Read(p)
}

// events reads a complete stream of events.
func (w *worker) events(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer c.conn.Close()
	began := time.Now()
	o := w.plan(http.MethodGet, 0, 1+w.r.IntN(30))
	o.path = steadyRoute + "/events"
	io.WriteString(c.conn, o.head())
	w.judge(kind, o, began, w.readEvents(c, o))
}

func (w *worker) readEvents(c *wire, o exchangePlan) error {
	response, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d, %d bytes of events: %w", response.StatusCode, len(text), err)
	}
	want := ""
	for n := range o.down {
		want += event(o.id, n)
	}
	if string(text) != want {
		return wrongly("the events are %q", text)
	}
	return nil
}

// cutHead aborts before the request head is complete.
func (w *worker) cutHead(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer w.leave(c)
	o := w.chunky(w.plan(http.MethodPost, 100, 100))
	head := o.head()
	w.incomplete.Store(o.id, true)
	if _, err := io.WriteString(c.conn, head[:w.r.IntN(len(head))]); err != nil {
		w.violation("%s: %v", kind, err)
		return
	}
	pause(w.ctx, time.Duration(w.r.IntN(3000))*time.Microsecond)
	w.done.add(kind)
}

// cutUpload aborts during the request body.
func (w *worker) cutUpload(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer w.leave(c)
	o := w.chunky(w.plan(http.MethodPost, 1+w.r.IntN(1<<(1+w.r.IntN(20))), 100))
	payload := w.payload(o, w.r)
	// An error is allowed: after an outage the node may have responded and closed the connection.
	c.conn.Write(append([]byte(o.head()), payload[:w.r.IntN(len(payload))]...))
	pause(w.ctx, time.Duration(w.r.IntN(3000))*time.Microsecond)
	w.done.add(kind)
}

// cutDownload aborts during the response.
func (w *worker) cutDownload(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer w.leave(c)
	o := w.chunky(w.plan(http.MethodGet, 0, 1<<20))
	io.WriteString(c.conn, o.head())
	io.CopyN(io.Discard, c.in, w.r.Int64N(1<<20)) // may end early because of an outage
	w.responding.Delete(o.id)
	w.done.add(kind)
}

// cutWait aborts before the response, which the backend delays by an hour.
func (w *worker) cutWait(kind string) {
	c := w.dial()
	if c == nil {
		return
	}
	defer w.leave(c)
	o := w.plan(http.MethodGet, 0, 100)
	o.delay = time.Hour
	io.WriteString(c.conn, o.head())
	pause(w.ctx, between(w.r, time.Millisecond, 30*time.Millisecond))
	w.done.add(kind)
}
