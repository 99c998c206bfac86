package http2conn_test

import (
	"bytes"
	"io"
	"strconv"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/downstream/http2conn"
	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// startEarly connects to a proxy whose backend responds without reading the request body.
func startEarly(t *testing.T) *Framed {
	t.Helper()
	b, _ := Scripted(t, func(w *Wire) {
		nodetest.ReadHead(w.In)
		io.WriteString(w, "HTTP/1.1 413 Too Large\r\nContent-Length: 3\r\nConnection: close\r\n\r\nbig")
	})
	return ConnectFrames(t, Start(t, RootSite(b.Port())))
}

// A client may send trailers before it receives the early response. They must not affect other streams (RFC
// 9113 section 5.1, closed).
func TestHTTP2TrailersAfterEarlyResponse(t *testing.T) {
	c := startEarly(t)
	c.Open(1, false, Ordinary("POST", "/", "trailer", "x-t")...)
	c.Sent(c.WriteData(1, false, bytes.Repeat([]byte("x"), 1000)))
	c.Next(http2.FrameHeaders, 1) // the response headers
	if f := c.Next(http2.FrameData, 1).(*http2.DataFrame); string(f.Data()) != "big" {
		t.Errorf("response body %q, want \"big\"", f.Data())
	}
	c.Open(1, true, "x-t", "late")
	c.Open(3, true, Ordinary("GET", "/", "x-t", "late")...)
	if o := c.Await(3); o.Status != "413" || o.Body != "big" {
		t.Errorf("the next request: %v", o)
	}
}

// After an early response, the proxy waits at most endTimeout for the end of the upload.
func TestHTTP2UnfinishedUploadTimesOut(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	c := startEarly(t)
	began := time.Now()
	c.Open(1, false, Ordinary("POST", "/", "content-length", "5")...)
	if o := c.Await(1); o.Status != "413" || o.Body != "big" || !o.Ended {
		t.Errorf("%v %q", o, o.Body)
	}
	if took := time.Since(began); took < http2conn.EndTimeout || took > 10*http2conn.EndTimeout {
		t.Errorf("the stream ended after %s", took)
	}
}

// Some clients discard the response if the stream is reset while they are still sending, even with NO_ERROR.
func TestHTTP2RejectedUploadIsNotReset(t *testing.T) {
	for name, path := range map[string]string{"by the proxy": "/../", "by the backend": "/"} {
		t.Run(name, func(t *testing.T) {
			c := startEarly(t)
			c.Open(1, false, Ordinary("POST", path, "content-length", "30000")...)
			c.Sent(c.WriteData(1, false, make([]byte, 10000)))
			c.Next(http2.FrameData, 1) // the response has arrived, without END_STREAM
			c.Sent(c.WriteData(1, false, make([]byte, 10000)))
			c.Sent(c.WriteData(1, true, make([]byte, 10000)))
			ended := false
			for !ended {
				f, err := c.ReadFrame()
				if err != nil {
					t.Fatal(err)
				}
				if _, reset := f.(*http2.RSTStreamFrame); reset {
					t.Fatal("the stream was reset")
				}
				data, ok := f.(*http2.DataFrame)
				ended = ok && data.StreamEnded()
			}
		})
	}
}

// curl ends the body early when it receives an error response. It discards a response whose stream is reset then.
func TestHTTP2UploadEndsEarlyAfterErrorResponse(t *testing.T) {
	ended := make(chan struct{})
	b, _ := Scripted(t, func(w *Wire) {
		nodetest.ReadHead(w.In)
		io.WriteString(w, "HTTP/1.1 413 Too Large\r\nContent-Length: 8\r\nConnection: close\r\n\r\ntoo ")
		<-ended
		io.WriteString(w, "long")
	}, func(w *Wire) { // the second request comes after the end of the upload
		close(ended)
		io.WriteString(w, "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
	})
	c := ConnectFrames(t, Start(t, RootSite(b.Port())))
	c.Open(1, false, Ordinary("POST", "/", "content-length", "30000")...)
	c.Sent(c.WriteData(1, false, make([]byte, 10000)))
	c.Next(http2.FrameHeaders, 1)
	c.Sent(c.WriteData(1, true, nil))
	c.Open(3, true, Ordinary("GET", "/")...)
	if o := c.Await(1); !o.Ended || o.Body != "too long" {
		t.Errorf("after the head: %v %q", o, o.Body)
	}
}

// A client on a fast connection sends several megabytes before it reads the response.
func TestHTTP2EndOfEarlyResponseWaitsForInFlightData(t *testing.T) {
	const size = 4 << 20
	c := startEarly(t)
	c.Open(1, false, Ordinary("POST", "/", "content-length", strconv.Itoa(size))...)
	piece := make([]byte, MaxFrame)
	for sent, window := 0, FirstWindow; sent < size; sent, window = sent+len(piece), window-len(piece) {
		for window < len(piece) {
			f, err := c.ReadFrame()
			c.Sent(err)
			switch f := f.(type) {
			case *http2.WindowUpdateFrame:
				if f.StreamID == 1 {
					window += int(f.Increment)
				}
			case *http2.DataFrame:
				if f.StreamEnded() {
					t.Fatalf("the response ended after %d bytes of the request", sent)
				}
			}
		}
		c.Sent(c.WriteData(1, sent+len(piece) == size, piece))
	}
	if o := c.Await(1); !o.Ended {
		t.Error(o)
	}
}
