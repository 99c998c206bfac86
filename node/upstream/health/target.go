package health

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// userAgent identifies probes.
const userAgent = "pyserve-health"

const (
	// maxHead limits the size of a response head.
	maxHead = 64 << 10
	// maxBody is the maximum number of response body bytes to read.
	maxBody = 64 << 10
	// maxInterim limits the number of 1xx responses.
	maxInterim = 10
)

// target probes one backend. It is not safe for concurrent use.
type target struct {
	backend *upstream.Backend
	check   *resourcev1.HealthCheck
	timeout time.Duration

	probe func(context.Context) error
	close func() // releases state kept between probes

	request          string                    // the HTTP request, or the text that a TCP check sends
	expectedStatuses []*resourcev1.StatusRange // HTTP checks only
	expectedBody     []byte                    // empty matches any body or TCP response
}

// newTarget returns a target for b. The caller closes it.
func newTarget(b *upstream.Backend) *target {
	c := b.Spec().Check
	t := &target{backend: b, check: c, timeout: cmp.Or(max(0, c.GetTimeout().AsDuration()), defaultTimeout)}
	t.probe, t.close = t.connect, func() {}
	switch c.GetType() {
	case resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP:
		t.request, t.expectedBody = c.GetSend(), []byte(c.GetExpect())
	case resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP:
		t.prepareHTTP(c)
	case resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_GRPC:
		g := newGRPCProbe(b, c)
		t.probe, t.close = g.probe, g.close
	case resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_WEBSOCKET:
		t.probe = newWebSocketProbe(b, c, t.timeout).probe
	}
	return t
}

func (t *target) prepareHTTP(c *resourcev1.HealthCheck) {
	request := "GET " + cmp.Or(c.GetPath(), "/") + " HTTP/1.1\r\nHost: " + probeHost(t.backend) + "\r\n"
	for _, h := range withDefaults(c.GetHeaders(), "User-Agent", userAgent, "Accept", "*/*") {
		request += h.GetName() + ": " + h.GetValue() + "\r\n"
	}
	t.request = request + "Connection: close\r\n\r\n"
	if t.expectedStatuses = c.GetExpectedStatuses(); len(t.expectedStatuses) == 0 {
		t.expectedStatuses = []*resourcev1.StatusRange{{First: 200, Last: 399}}
	}
	t.expectedBody = []byte(c.GetExpectedBody())
}

// probeHost returns the Host header of b's probes.
func probeHost(b *upstream.Backend) string { return cmp.Or(b.Spec().Check.GetHost(), b.Authority()) }

// statusFailure describes an unexpected status. For a 4xx it names the probe's Host, which differs
// from the Host of requests under preserve_host, and which applications such as Django validate.
func statusFailure(b *upstream.Backend, status int, expected string) failure {
	reason := fmt.Sprintf("status %d, expected %s", status, expected)
	if status/100 == 4 {
		reason += fmt.Sprintf(" (sent Host: %s; set health_check.host if the backend requires another)",
			probeHost(b))
	}
	return failure(reason)
}

// withDefaults returns headers, preceded by the name and value pairs in defaults that they do not override.
func withDefaults(headers []*resourcev1.Field, defaults ...string) (all []*resourcev1.Field) {
	for pair := range slices.Chunk(defaults, 2) {
		if !slices.ContainsFunc(headers, func(h *resourcev1.Field) bool { return strings.EqualFold(h.GetName(), pair[0]) }) {
			all = append(all, &resourcev1.Field{Name: pair[0], Value: pair[1]})
		}
	}
	return append(all, headers...)
}

// probeOnce runs one probe and returns the failure reason, or "" on success. local means that this machine
// caused the failure, so the result must be ignored.
func (t *target) probeOnce(ctx context.Context) (reason string, local bool) {
	return t.run(ctx, t.probe)
}

// connectOnce is like probeOnce but only connects. It is used for a backend that receives requests despite a
// failing health check, or whose health check uses another port.
func (t *target) connectOnce(ctx context.Context) (reason string, local bool) {
	return t.run(ctx, func(ctx context.Context) error {
		conn, err := t.backend.Dial(ctx)
		if err == nil {
			conn.Close()
		}
		return err
	})
}

func (t *target) run(ctx context.Context, probe func(context.Context) error) (reason string, local bool) {
	ctx, cancel := pausable.WithTimeout(ctx, t.timeout)
	defer cancel()
	err := probe(ctx)
	var (
		unknown *upstream.ResolveError
		known   failure
	)
	switch {
	case err == nil:
		return "", false
	case isLocalFailure(err):
		return reasonFor(err, time.Now()), true
	case errors.As(err, &unknown), errors.As(err, &known):
		return reasonFor(err, time.Now()), false // more specific than a timeout
	case errors.Is(ctx.Err(), context.DeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return "timeout after " + t.timeout.String(), false
	default:
		return reasonFor(err, time.Now()), false
	}
}

// connect opens a connection and sends the request, if any. With TLS 1.3, a backend rejects a client
// certificate only after the handshake, which only a check that reads a response detects.
func (t *target) connect(ctx context.Context) error {
	conn, err := t.backend.DialCheck(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if t.request == "" && len(t.expectedBody) == 0 {
		return t.checkPublishedPort(conn)
	}
	// Unblock I/O when ctx is done.
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := io.WriteString(conn, t.request); err != nil {
		return err
	}
	switch {
	case t.expectedStatuses != nil:
		return t.checkResponse(conn)
	case len(t.expectedBody) > 0:
		return t.checkReply(conn)
	}
	return nil
}

// checkReply waits for the text that a TCP check expects. The reason never quotes the reply, which may echo a secret.
func (t *target) checkReply(conn net.Conn) error {
	in := &io.LimitedReader{R: conn, N: maxBody}
	err := find(t.expectedBody, in)
	if err == nil || in.N == maxBody {
		return err
	}
	// A server that keeps the connection open ends the search by timeout, although it has responded.
	return failure("the response does not contain " + clip(strconv.Quote(string(t.expectedBody))))
}

// checkResponse checks an HTTP response. It does not follow redirects, which may lead to another server.
func (t *target) checkResponse(conn net.Conn) error {
	limited := &io.LimitedReader{R: conn, N: maxHead}
	status, body, err := readHead(bufio.NewReader(limited))
	if err != nil {
		if limited.N == 0 {
			return fmt.Errorf("response headers exceed %d KiB", maxHead>>10)
		}
		return err
	}
	if !t.expects(status) {
		return statusFailure(t.backend, status, ranges(t.expectedStatuses))
	}
	defer body.Close()
	if len(t.expectedBody) > 0 {
		limited.N = 8 * maxBody // includes the framing of small chunks
		return findInBody(t.expectedBody, body)
	}
	// Only the status matters; ignore body errors.
	limited.N = maxBody
	io.Copy(io.Discard, io.LimitReader(body, maxBody))
	return nil
}

// findInBody searches the first maxBody bytes of body for wanted.
func findInBody(wanted []byte, body io.Reader) error {
	in := &io.LimitedReader{R: body, N: maxBody}
	if err := find(wanted, in); err != nil {
		return bodyError(wanted, err, in.N == 0)
	}
	return nil
}

// find reads until the first match of wanted, so an endless stream can pass. Otherwise it returns the read error.
func find(wanted []byte, in io.Reader) error {
	window := make([]byte, 0, len(wanted)+4<<10)
	for {
		n, err := in.Read(window[len(window):cap(window)])
		window = window[:len(window)+n]
		if bytes.Contains(window, wanted) {
			return nil
		}
		if err != nil {
			return err
		}
		if kept := len(wanted) - 1; len(window) > kept { // keep the tail, which may start a match
			window = window[:copy(window, window[len(window)-kept:])]
		}
	}
}

func bodyError(wanted []byte, err error, cut bool) error {
	var timeout net.Error
	switch {
	case errors.As(err, &timeout) && timeout.Timeout():
		return err
	case cut:
		return failure(fmt.Sprintf("the first %d KiB of the body do not contain %s", maxBody>>10, clip(strconv.Quote(string(wanted)))))
	}
	return failure("the body does not contain " + clip(strconv.Quote(string(wanted))))
}

// readHead reads the head of the final response and skips interim ones (RFC 9110 section 15.2).
func readHead(in *bufio.Reader) (status int, body io.ReadCloser, err error) {
	for range maxInterim {
		resp, err := http.ReadResponse(in, &http.Request{Method: http.MethodGet})
		if err != nil {
			return 0, nil, err
		}
		if resp.StatusCode >= 200 || resp.StatusCode == http.StatusSwitchingProtocols {
			return resp.StatusCode, resp.Body, nil
		}
	}
	return 0, nil, errors.New("too many interim responses")
}

func (t *target) expects(status int) bool {
	for _, r := range t.expectedStatuses {
		if int(r.GetFirst()) <= status && status <= int(r.GetLast()) {
			return true
		}
	}
	return false
}

// ranges formats statuses in config syntax, such as "200-299,401".
func ranges(expected []*resourcev1.StatusRange) string {
	var words []string
	for _, r := range expected {
		word := fmt.Sprint(r.GetFirst())
		if r.GetLast() != r.GetFirst() {
			word += fmt.Sprint("-", r.GetLast())
		}
		words = append(words, word)
	}
	return strings.Join(words, ",")
}
