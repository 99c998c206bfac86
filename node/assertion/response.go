package assertion

import (
	"bytes"
	"compress/gzip"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/zstd"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// maxBody is the number of bytes that contains searches.
	maxBody = 1 << 20
	// maxActual is the length in bytes of the longest value from a response that is reported.
	maxActual = 300
	// drainTime limits reading the rest of a body, which may be an endless stream. Without that, backends
	// would log a lost connection.
	drainTime = 100 * time.Millisecond
)

// response holds what an assertion needs of a response.
type response struct {
	key      string // the request's Sec-WebSocket-Key, if any
	status   int    // 0 if there is no response
	header   http.Header
	found    bool // the body has the expected text
	bodyErr  error
	timedOut bool
}

// read records a response. Calling stop interrupts the body.
func (r *response) read(a *fleetv1.Assertion, status int, header []byte, body io.Reader, stop func()) {
	r.status, r.header = status, http.Header{}
	for line := range strings.Lines(string(header)) {
		name, value, _ := strings.Cut(line, ":")
		r.header.Add(name, strings.TrimSpace(value))
	}

	if a.GetContains() != "" && model.AllowsStatus(a, status) {
		r.found, r.bodyErr = search(body, r.header.Get("Content-Encoding"), a.GetContains())
	}
	defer time.AfterFunc(drainTime, stop).Stop()
	io.CopyN(io.Discard, body, maxBody) // the result is already known
}

// search reports whether the start of a body contains want.
func search(body io.Reader, encoding, want string) (found bool, err error) {
	switch strings.ToLower(encoding) {
	case "", "identity":
	case "gzip":
		if body, err = gzip.NewReader(body); err != nil {
			return false, err
		}
	case "br":
		body = brotli.NewReader(body)
	case "zstd":
		// RFC 9659 limits the window to 8 MiB.
		decoder, err := zstd.NewReader(body, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8<<20))
		if err != nil {
			return false, err
		}
		defer decoder.Close()
		body = decoder
	default:
		return false, fmt.Errorf("unsupported Content-Encoding %.20q", encoding)
	}

	body = io.LimitReader(body, maxBody)
	window := make([]byte, 0, len(want)+16<<10)
	for {
		n, err := body.Read(window[len(window):cap(window)])
		window = window[:len(window)+n]
		switch {
		case bytes.Contains(window, []byte(want)):
			return true, nil
		case err == io.EOF:
			return false, nil
		case err != nil:
			return false, err
		}
		window = append(window[:0], window[max(len(window)-len(want), 0):]...)
	}
}

// compare returns the first difference between the final response and the expected one, or "". cause is
// the reason for the proxy's error response, if any.
func (c *client) compare(u *url.URL, r *response, cause error) string {
	a := c.assertion
	expected := "expected status " + model.FormatExpectedStatus(a)
	switch next := c.redirectOf(u, r); {
	case r.timedOut && (cause != nil || r.status == 0):
		return expected + ", got no response in time"
	case r.status == 0:
		return fmt.Sprintf("%s, got no response (%v)", expected, cause)
	case next != nil:
		return fmt.Sprintf("%s, got %d to %s, which is not followed", expected, r.status, c.describe(next))
	case !model.AllowsStatus(a, r.status) && cause != nil:
		return fmt.Sprintf("%s, got %d (%s)", expected, r.status, visible.Short(cause.Error(), maxActual))
	case !model.AllowsStatus(a, r.status):
		return fmt.Sprintf("%s, got %d", expected, r.status)
	case r.status == http.StatusSwitchingProtocols && r.header.Get("Sec-WebSocket-Accept") != acceptFor(r.key):
		return "expected a WebSocket, got 101 with a wrong Sec-WebSocket-Accept"
	}

	for _, h := range a.GetResponseHeaders() {
		if failure := c.compareHeader(h, r.header.Values(h.GetName())); failure != "" {
			return failure
		}
	}

	expected = "expected a body that contains " + visible.Quote(a.GetContains())
	switch {
	case a.GetContains() == "" || r.found:
		return ""
	case r.bodyErr != nil && r.timedOut:
		return expected + ", got no such text in time"
	case r.bodyErr != nil:
		return fmt.Sprintf("%s, got an unreadable body (%v)", expected, r.bodyErr)
	}
	return fmt.Sprintf("%s, got %d with another body", expected, r.status)
}

func (c *client) compareHeader(want *fleetv1.AssertionHeader, values []string) string {
	name, joined := want.GetName(), strings.Join(values, ", ")
	expected := fmt.Sprintf("expected %s: %s, got", name, visible.Quote(want.GetValue()))
	switch {
	case len(values) == 0:
		return expected + " no such header"
	case joined == want.GetValue() || slices.Contains(values, want.GetValue()):
		return ""
	case c.sentSecret || len(joined) > maxActual || strings.EqualFold(name, "Set-Cookie") ||
		model.CredentialName.MatchString(name):
		return expected + " another value"
	}

	c.outcome.Actual = text(joined)
	return expected
}

// acceptFor returns the Sec-WebSocket-Accept for a key (RFC 6455 section 4.2.2).
func acceptFor(key string) string {
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return base64.StdEncoding.EncodeToString(sum[:])
}
