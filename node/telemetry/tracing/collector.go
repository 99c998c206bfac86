package tracing

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

// Collector describes an OTLP endpoint.
type Collector struct {
	URL *url.URL // http or https, with a port
	// HTTP selects OTLP/HTTP. Otherwise OTLP/gRPC is used, and URL has no path.
	HTTP bool
	// TLS is the client TLS config for an https URL. If nil, the system CAs are used.
	TLS *tls.Config
	// Headers are sent with each request. Names are lowercase.
	Headers map[string]string
	// Service is the service.name resource attribute.
	Service string
}

// DialFunc opens a connection, like net.Dialer.DialContext.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// client is an OTLP transport (https://opentelemetry.io/docs/specs/otlp/).
type client interface {
	// export sends an encoded ExportTraceServiceRequest. Any error other than a *retryableError is permanent.
	export(ctx context.Context, message []byte) (partialSuccess, error)
	close()
}

// partialSuccess is an OTLP ExportTracePartialSuccess. If no spans were rejected, a non-empty message is a
// warning from the collector.
type partialSuccess struct {
	rejected int64
	message  string
}

// retryableError is a failure after which the same request may be sent again.
type retryableError struct {
	error
	delay time.Duration // delay requested by the collector, or 0
}

func newClient(c *Collector, dial DialFunc) client {
	if c.HTTP {
		transport := &http.Transport{
			DialContext: dial, TLSClientConfig: c.TLS, ForceAttemptHTTP2: true, MaxConnsPerHost: 1, IdleConnTimeout: time.Minute,
		}
		return &httpClient{Collector: c, client: &http.Client{Transport: transport, CheckRedirect: checkRedirect}}
	}
	security := insecure.NewCredentials()
	if c.URL.Scheme == "https" {
		security = credentials.NewTLS(c.TLS)
	}
	//lint:ignore SA1019 the replacement registers gzip for every gRPC server and client in the process
	compress, decompress := grpc.WithCompressor(&compressor{}), grpc.WithDecompressor(grpc.NewGZIPDecompressor())
	conn, err := grpc.NewClient("dns:///"+c.URL.Host, grpc.WithTransportCredentials(security), grpc.WithNoProxy(),
		grpc.WithDisableServiceConfig(), compress, decompress,
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }))
	return &grpcClient{conn, err, metadata.New(c.Headers)}
}

// compressor applies gzip, which every OTLP server must support. It is not safe for concurrent use.
type compressor struct{ writer *gzip.Writer }

func (c *compressor) Type() string { return "gzip" }

func (c *compressor) Do(w io.Writer, message []byte) error {
	if c.writer == nil {
		c.writer, _ = gzip.NewWriterLevel(w, gzip.BestSpeed) // fails only for an invalid level
	}
	c.writer.Reset(w)
	_, err := c.writer.Write(message)
	return errors.Join(err, c.writer.Close())
}

// maxResponse is the maximum number of bytes read from an HTTP response.
const maxResponse = 64 << 10

type httpClient struct {
	*Collector
	client     *http.Client
	compressor compressor
}

// checkRedirect follows only same-origin redirects that preserve the body, because the headers may contain
// credentials.
func checkRedirect(next *http.Request, via []*http.Request) error {
	if first := via[0].URL; len(via) > 3 || next.Method != http.MethodPost || origin(next.URL) != origin(first) {
		return http.ErrUseLastResponse
	}
	return nil
}

func origin(u *url.URL) string {
	return u.Scheme + "://" + strings.TrimSuffix(u.Host, map[string]string{"http": ":80", "https": ":443"}[u.Scheme])
}

func (c *httpClient) export(ctx context.Context, message []byte) (partialSuccess, error) {
	var compressed bytes.Buffer
	if err := c.compressor.Do(&compressed, message); err != nil {
		return partialSuccess{}, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL.String(), &compressed)
	if err != nil {
		return partialSuccess{}, err
	}
	for name, value := range c.Headers {
		request.Header.Set(name, value)
	}
	request.Header.Set("Content-Type", "application/x-protobuf")
	request.Header.Set("Content-Encoding", "gzip")
	response, err := c.client.Do(request)
	if err != nil {
		return partialSuccess{}, &retryableError{error: err}
	}
	defer response.Body.Close()
	// Ignore read errors: retrying a 2xx with a truncated body would duplicate the spans.
	body, _ := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	if response.StatusCode/100 == 2 {
		return parsePartialSuccess(body), nil
	}
	err = responseError(response, body)
	switch response.StatusCode {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		err = &retryableError{err, retryAfter(response.Header.Get("Retry-After"))}
	}
	return partialSuccess{}, err
}

// responseError describes a non-2xx response. OTLP requires a google.rpc.Status body, but gateways send text or JSON.
func responseError(response *http.Response, body []byte) error {
	reason, _ := findField(body, 2, protowire.BytesType) // Status.message
	if kind := response.Header.Get("Content-Type"); len(reason) == 0 && !strings.Contains(kind, "protobuf") {
		reason = bytes.Join(bytes.Fields(body), []byte(" "))
	}
	if location := response.Header.Get("Location"); location != "" {
		reason = []byte("redirect to " + location)
	}
	if len(reason) == 0 {
		return fmt.Errorf("HTTP status %d", response.StatusCode)
	}
	return fmt.Errorf("HTTP status %d: %s", response.StatusCode, reason)
}

// retryAfter parses a Retry-After value (RFC 9110 section 10.2.3). It returns 0 if the value is invalid.
func retryAfter(value string) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return time.Duration(seconds) * time.Second
	}
	if date, err := http.ParseTime(value); err == nil {
		return max(time.Until(date), 0)
	}
	return 0
}

func (c *httpClient) close() { c.client.CloseIdleConnections() }

const exportMethod = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"

type grpcClient struct {
	conn    *grpc.ClientConn
	err     error // error from creating conn
	headers metadata.MD
}

func (c *grpcClient) export(ctx context.Context, message []byte) (partialSuccess, error) {
	if c.err != nil {
		return partialSuccess{}, c.err
	}
	var response []byte
	ctx = metadata.NewOutgoingContext(ctx, c.headers)
	err := c.conn.Invoke(ctx, exportMethod, &message, &response, grpc.ForceCodec(rawCodec{}))
	if err == nil {
		return parsePartialSuccess(response), nil
	}
	var retry *errdetails.RetryInfo
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.RetryInfo); ok {
			retry = info
		}
	}
	switch status.Code(err) {
	case codes.ResourceExhausted:
		if retry == nil {
			break // for example, the message is too large
		}
		fallthrough
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted, codes.OutOfRange, codes.Unavailable, codes.DataLoss:
		err = &retryableError{err, max(retry.GetRetryDelay().AsDuration(), 0)}
	}
	return partialSuccess{}, err
}

func (c *grpcClient) close() {
	if c.conn != nil {
		c.conn.Close()
	}
}

// rawCodec passes encoded messages through unchanged.
type rawCodec struct{}

func (rawCodec) Marshal(message any) ([]byte, error) { return *message.(*[]byte), nil }

func (rawCodec) Unmarshal(data []byte, into any) error {
	*into.(*[]byte) = bytes.Clone(data)
	return nil
}

func (rawCodec) Name() string { return "proto" }

// parsePartialSuccess decodes an ExportTraceServiceResponse.
func parsePartialSuccess(response []byte) partialSuccess {
	partial, _ := findField(response, 1, protowire.BytesType)  // partial_success
	_, rejected := findField(partial, 1, protowire.VarintType) // rejected_spans
	message, _ := findField(partial, 2, protowire.BytesType)   // error_message
	return partialSuccess{int64(rejected), string(message)}
}

// findField returns a bytes or varint field of a message. It returns zero values if the message is malformed.
func findField(message []byte, want protowire.Number, wire protowire.Type) (text []byte, number uint64) {
	for len(message) > 0 {
		field, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return nil, 0
		}
		message = message[n:]
		if n = protowire.ConsumeFieldValue(field, kind, message); n < 0 {
			return nil, 0
		}
		switch {
		case field != want || kind != wire:
		case wire == protowire.BytesType:
			text, _ = protowire.ConsumeBytes(message)
		default:
			number, _ = protowire.ConsumeVarint(message)
		}
		message = message[n:]
	}
	return text, number
}
