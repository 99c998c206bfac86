package tracing

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

// Collector is where spans are sent.
type Collector struct {
	URL *url.URL // http or https, with a port
	// HTTP sends OTLP over HTTP to the URL. Otherwise it is sent over gRPC, and the URL has no path.
	HTTP bool
	// TLS is for https. Nil: the system's authorities.
	TLS *tls.Config
	// Headers are sent with each message. Names are in lower case.
	Headers map[string]string
	// Service is the name under which the collector shows the spans.
	Service string
}

// DialFunc opens a connection, like net.Dialer.DialContext.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

func (c *Collector) sender(dial DialFunc) sender {
	if c.HTTP {
		transport := &http.Transport{DialContext: dial, TLSClientConfig: c.TLS, ForceAttemptHTTP2: true, MaxConnsPerHost: 1, IdleConnTimeout: time.Minute}
		return &httpSender{c, &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}}
	}
	security := insecure.NewCredentials()
	if c.URL.Scheme == "https" {
		security = credentials.NewTLS(c.TLS)
	}
	conn, err := grpc.NewClient("dns:///"+c.URL.Host, grpc.WithTransportCredentials(security), grpc.WithNoProxy(), grpc.WithDisableServiceConfig(),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }))
	return &grpcSender{conn, err, metadata.New(c.Headers)}
}

// maxResponse is how much of a collector's response is read, in bytes.
const maxResponse = 64 << 10

type httpSender struct {
	*Collector
	client *http.Client
}

func (s *httpSender) send(ctx context.Context, message []byte) (rejected int64, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL.String(), bytes.NewReader(message))
	if err != nil {
		return 0, errors.Join(errRefused, err)
	}
	for name, value := range s.Headers {
		request.Header.Set(name, value)
	}
	request.Header.Set("Content-Type", "application/x-protobuf")
	response, err := s.client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	switch code := response.StatusCode; {
	case code/100 == 2:
		return rejectedSpans(body), err
	case code == http.StatusTooManyRequests, code == http.StatusBadGateway, code == http.StatusServiceUnavailable, code == http.StatusGatewayTimeout:
		return 0, fmt.Errorf("the collector responded with status %d", code)
	default:
		return 0, fmt.Errorf("%w with status %d", errRefused, code)
	}
}

func (s *httpSender) close() { s.client.CloseIdleConnections() }

const exportMethod = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"

type grpcSender struct {
	conn    *grpc.ClientConn
	err     error // of conn
	headers metadata.MD
}

func (s *grpcSender) send(ctx context.Context, message []byte) (rejected int64, err error) {
	if s.err != nil {
		return 0, errors.Join(errRefused, s.err)
	}
	var response []byte
	err = s.conn.Invoke(metadata.NewOutgoingContext(ctx, s.headers), exportMethod, &message, &response, grpc.ForceCodec(encoded{}))
	switch status.Code(err) {
	case codes.OK:
		return rejectedSpans(response), nil
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted, codes.OutOfRange, codes.Unavailable, codes.DataLoss, codes.ResourceExhausted:
		return 0, err
	}
	return 0, fmt.Errorf("%w: %w", errRefused, err)
}

func (s *grpcSender) close() {
	if s.conn != nil {
		s.conn.Close()
	}
}

// encoded is the codec for messages that are already encoded.
type encoded struct{}

func (encoded) Marshal(message any) ([]byte, error) { return *message.(*[]byte), nil }

func (encoded) Unmarshal(data []byte, into any) error {
	*into.(*[]byte) = bytes.Clone(data)
	return nil
}

func (encoded) Name() string { return "proto" }

// rejectedSpans reads an ExportTraceServiceResponse: partial_success = 1, and in it rejected_spans = 1.
func rejectedSpans(response []byte) int64 {
	partial, _ := find(response, protowire.BytesType)
	_, rejected := find(partial, protowire.VarintType)
	return int64(rejected)
}

// find returns field 1 of a message, if it has the wire type. Malformed messages have none.
func find(message []byte, wire protowire.Type) (text []byte, number uint64) {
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
		case field != 1 || kind != wire:
		case wire == protowire.BytesType:
			text, _ = protowire.ConsumeBytes(message)
		default:
			number, _ = protowire.ConsumeVarint(message)
		}
		message = message[n:]
	}
	return text, number
}
