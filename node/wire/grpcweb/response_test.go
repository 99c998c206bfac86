package grpcweb

import (
	"encoding/base64"
	"errors"
	"io"
	"net/http/httputil"
	"slices"
	"strings"
	"testing"
)

// translateResponse translates a response that arrives in pieces of the given size.
func translateResponse(text string, q request, piece int) (string, error) {
	a, out := response{call: &q}, []byte(nil)
	for len(text) > 0 {
		var err error
		n := min(piece, len(text))
		if out, err = a.translate(out, []byte(text[:n])); err != nil {
			return string(out), err
		}
		text = text[n:]
	}
	return string(out), nil
}

// reply returns a gRPC response with the given body and trailers.
func reply(body string, trailers ...string) string {
	return lines("HTTP/1.1 200 OK", "content-type: application/grpc+proto",
		"x-own: 1", "grpc-encoding: gzip", "trailer: grpc-status", "Transfer-Encoding: chunked", "") +
		string(appendChunk(nil, []byte(body))) + "0\r\n" + strings.Join(append(trailers, "", ""), "\r\n")
}

// refusal returns a gRPC response without messages.
func refusal(fields ...string) string {
	return "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\nContent-Length: 0\r\n" + strings.Join(append(fields, "", ""), "\r\n")
}

func framed(flags byte, data string) string {
	return string(appendPrefix(nil, flags, len(data))) + data
}

func chunks(data ...string) string {
	out := ""
	for _, d := range data {
		out += string(appendChunk(nil, []byte(d)))
	}
	return out + "0\r\n\r\n"
}

// details is a google.rpc.Status with one detail of type google.rpc.Help and value "v".
var details = base64.RawStdEncoding.EncodeToString([]byte("\x08\x05\x1a\x28\x0a\x23type.googleapis.com/google.rpc.Help\x12\x01v"))

func TestResponses(t *testing.T) {
	web, text := request{protocol: Web, codec: "proto"}, request{protocol: WebText, textReply: true}
	unary, stream := request{protocol: Unary, codec: "proto"}, request{protocol: Stream, codec: "json"}
	for name, c := range map[string]struct {
		call     request
		in, want string
	}{
		"gRPC-Web": {web, reply(message, "grpc-status: 0", "X-T: t"),
			lines("HTTP/1.1 200 OK", "x-own: 1", "grpc-encoding: gzip", "Content-Type: application/grpc-web+proto",
				"Transfer-Encoding: chunked", "") +
				chunks(message, framed(0x80, "grpc-status: 0\r\nx-t: t\r\n"))},
		"gRPC-Web, an error without messages": {web, refusal("grpc-status: 5", "grpc-message: no%20cart"),
			lines("HTTP/1.1 200 OK", "Content-Type: application/grpc-web+proto", "Transfer-Encoding: chunked", "") +
				chunks(framed(0x80, "grpc-status: 5\r\ngrpc-message: no%20cart\r\n"))},
		"gRPC-Web in base64": {text, reply(message, "grpc-status: 0"),
			lines("HTTP/1.1 200 OK", "x-own: 1", "grpc-encoding: gzip", "Content-Type: application/grpc-web-text",
				"Transfer-Encoding: chunked", "") +
				chunks("AAAAAANhYmM=", "gAAAABBncnBjLXN0YXR1czogMA0K")},
		"no status": {web, reply(""),
			lines("HTTP/1.1 200 OK", "x-own: 1", "grpc-encoding: gzip", "Content-Type: application/grpc-web+proto",
				"Transfer-Encoding: chunked", "") +
				chunks(framed(0x80, "grpc-status: 2\r\ngrpc-message: The backend sent no gRPC status.\r\n"))},
		"unary": {unary, reply(message, "grpc-status: 0", "x-t: t"),
			lines("HTTP/1.1 200 OK", "x-own: 1", "Content-Type: application/proto", "Trailer-x-t: t", "Content-Length: 3", "") + "abc"},
		"unary, compressed": {unary, reply("\x01"+message[1:], "grpc-status: 0"),
			lines("HTTP/1.1 200 OK", "x-own: 1", "Content-Type: application/proto",
				"Content-Encoding: gzip", "Content-Length: 3", "") + "abc"},
		"unary, an error": {unary, refusal("grpc-status: 5", "grpc-message: no %E2%82%AC, 5%",
			"grpc-status-details-bin: "+details, "x-m: 1"),
			lines("HTTP/1.1 404 Not Found", "x-m: 1", "Content-Type: application/json", "Content-Length: 95", "") +
				`{"code":"not_found","message":"no €, 5%","details":[{"type":"google.rpc.Help","value":"dg"}]}`},
		"unary, an unknown status": {unary, refusal("grpc-status: 99"),
			lines("HTTP/1.1 500 Internal Server Error", "Content-Type: application/json", "Content-Length: 18", "") + `{"code":"unknown"}`},
		"unary, several messages": {unary, reply(message+message, "grpc-status: 0"),
			lines("HTTP/1.1 501 Not Implemented", "x-own: 1", "Content-Type: application/json", "Content-Length: 96", "") +
				`{"code":"unimplemented","message":"The backend sent several messages: the method is streaming."}`},
		"unary, half a message": {unary, reply(message[:6], "grpc-status: 0"),
			lines("HTTP/1.1 500 Internal Server Error", "x-own: 1", "Content-Type: application/json", "Content-Length: 69", "") +
				`{"code":"internal","message":"The backend sent no complete message."}`},
		"stream": {stream, reply(message, "grpc-status: 0", "x-t: 1", "x-t: 2"),
			lines("HTTP/1.1 200 OK", "x-own: 1", "Connect-Content-Encoding: gzip",
				"Content-Type: application/connect+json", "Transfer-Encoding: chunked", "") +
				chunks(message, framed(2, `{"metadata":{"x-t":["1","2"]}}`))},
		"stream, an error": {stream, refusal("grpc-status: 7"),
			lines("HTTP/1.1 200 OK", "Content-Type: application/connect+json", "Transfer-Encoding: chunked", "") +
				chunks(framed(2, `{"error":{"code":"permission_denied"}}`))},
		"gRPC-Web, trailers only": {web,
			refusal("grpc-status: 5", "x-m: 1", "set-cookie: a=1", "date: d", "access-control-allow-origin: *"),
			lines("HTTP/1.1 200 OK", "set-cookie: a=1", "date: d", "access-control-allow-origin: *",
				"Content-Type: application/grpc-web+proto", "Transfer-Encoding: chunked", "") +
				chunks(framed(0x80, "grpc-status: 5\r\nx-m: 1\r\nset-cookie: a=1\r\n"))},
		"stream, trailers only": {stream, refusal("grpc-status: 7", "x-m: 1"),
			lines("HTTP/1.1 200 OK", "Content-Type: application/connect+json", "Transfer-Encoding: chunked", "") +
				chunks(framed(2, `{"error":{"code":"permission_denied"},"metadata":{"x-m":["1"]}}`))},
		"a status without a type": {unary, lines("HTTP/1.1 204 No Content", "grpc-status: 5", ""),
			lines("HTTP/1.1 404 Not Found", "Content-Type: application/json", "Content-Length: 20", "") + `{"code":"not_found"}`},
		"a status with an HTTP error": {unary, strings.Replace(refusal("grpc-status: 5"), "200 OK", "500 Oops", 1),
			lines("HTTP/1.1 404 Not Found", "Content-Type: application/json", "Content-Length: 20", "") + `{"code":"not_found"}`},
		"two statuses": {unary, strings.Replace(reply("", "grpc-status: 5"), "x-own: 1", "grpc-status: 7\r\ngrpc-message: no", 1),
			lines("HTTP/1.1 404 Not Found", "Content-Type: application/json", "Content-Length: 20", "") + `{"code":"not_found"}`},
		"an error page": {
			unary, "HTTP/1.1 503 Busy\r\nContent-Type: text/html\r\nContent-Length: 4\r\n\r\nbusy",
			"HTTP/1.1 503 Busy\r\nContent-Type: text/html\r\nContent-Length: 4\r\n\r\nbusy",
		},
		"after a 103": {stream, "HTTP/1.1 103 Early Hints\r\n\r\n" + refusal("grpc-status: 0"),
			"HTTP/1.1 103 Early Hints\r\n\r\n" + lines("HTTP/1.1 200 OK", "Content-Type: application/connect+json",
				"Transfer-Encoding: chunked", "") + chunks(framed(2, "{}"))},
	} {
		t.Run(name, func(t *testing.T) {
			if got, err := translateResponse(c.in, c.call, 1<<20); err != nil || got != c.want {
				t.Errorf("%v:\n%q, want\n%q", err, got, c.want)
			}
			whole, _ := translateResponse(c.in, request{protocol: Unary, codec: "proto"}, 1<<20)
			if got, err := translateResponse(c.in, request{protocol: Unary, codec: "proto"}, 1); err != nil || got != whole {
				t.Errorf("byte by byte, %v:\n%q, want\n%q", err, got, whole)
			}
		})
	}
}

// A long message is sent before the status is known. Its end is held back, so that an error can still abort
// the response.
func TestLongUnaryMessageIsStreamed(t *testing.T) {
	long := strings.Repeat("x", maxHeld+1)
	body := string(appendPrefix(nil, 0, len(long))) + long
	call := request{protocol: Unary, codec: "proto"}
	want := lines("HTTP/1.1 200 OK", "x-own: 1", "Content-Type: application/proto", "Content-Length: 262145", "") + long
	if got, err := translateResponse(reply(body, "grpc-status: 0", "x-t: t"), call, 1000); err != nil || got != want {
		t.Errorf("%d bytes, %v; want %d", len(got), err, len(want))
	}
	got, err := translateResponse(reply(body, "grpc-status: 13"), call, 1000)
	if !errors.Is(err, errLateStatus) || len(got) < maxHeld/2 || len(got) >= len(want) {
		t.Errorf("an error after it: %d bytes, %v", len(got), err)
	}
}

func TestStreamInPieces(t *testing.T) {
	long := framed(0, strings.Repeat("x", maxPartial+1))
	messages := message + framed(0, "") + long + message
	for _, piece := range []int{1, 4, 7, 1000, len(messages)} {
		var s stream
		var out []byte
		for part := range slices.Chunk([]byte(messages+message[:6]), piece) {
			out = s.appendData(&request{protocol: Web}, out, part)
		}
		got, err := io.ReadAll(httputil.NewChunkedReader(strings.NewReader(string(out) + "0\r\n\r\n")))
		if err != nil || string(got) != messages {
			t.Errorf("pieces of %d: got %d bytes, %v; want %d bytes", piece, len(got), err, len(messages))
		}
	}
	_, err := translateResponse(reply(long[:100], "grpc-status: 14"), request{protocol: Web}, 1000)
	if !errors.Is(err, errPartialMessage) {
		t.Errorf("a status within a long message: got %v, want %v", err, errPartialMessage)
	}
}

func TestErrorResponse(t *testing.T) {
	for kind, want := range map[string]string{
		"application/grpc-web+proto": "200 application/grpc-web+proto \x80\x00\x00\x00\x2fgrpc-status: 14\r\n" +
			"grpc-message: gone %E2%82%AC\r\n",
		"application/grpc-web-text": "200 application/grpc-web-text " +
			"gAAAAC9ncnBjLXN0YXR1czogMTQNCmdycGMtbWVzc2FnZTogZ29uZSAlRTIlODIlQUMNCg==",
		"application/proto": `502 application/json {"code":"unavailable","message":"gone €"}`,
		"application/connect+proto": "200 application/connect+proto \x02\x00\x00\x00\x35" +
			`{"error":{"code":"unavailable","message":"gone €"}}`,
	} {
		r := parseRequest(t, "POST / HTTP/1.1\r\nHost: x\r\nContent-Type: "+kind+"\r\n\r\n")
		status, kind, body := ErrorResponse(r, Of(r), 502, 14, "gone €")
		if got := strings.Join([]string{map[int]string{200: "200", 502: "502"}[status], kind, string(body)}, " "); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
