package api

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// Metadata of a forwarded call. It is trusted only from a caller with the certificate of a control.
const (
	callerHeader  = "pyserve-caller"
	addressHeader = "pyserve-caller-address"
)

const (
	// electionTimeout is how long a call for leaderOnly waits for a leader. An election takes less.
	electionTimeout = 5 * time.Second
	// leaderIfAnyTimeout is how long a call for leaderIfAny waits for a leader before this control serves it.
	leaderIfAnyTimeout = time.Second
	// leaderPollInterval is how often the wait checks for a leader and its connection, beside changes of the store.
	leaderPollInterval = 50 * time.Millisecond
)

// errNoLeader is returned for a change while there is no leader.
var errNoLeader = errors.New("there is no leader, because too few controls can be reached: nothing can be changed until a majority is back (pyservectl get controls)")

// isForwarded reports whether another control has forwarded the call.
func isForwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, addressHeader)) > 0
}

// originalCaller returns the caller of a forwarded call, or the control itself if the call is its own.
func originalCaller(ctx context.Context, self identity.Peer) (from identity.Peer, err error) {
	values := metadata.ValueFromIncomingContext(ctx, callerHeader)
	switch {
	case len(values) == 0 && isForwarded(ctx):
		return identity.Peer{}, identity.ErrAnonymous
	case len(values) == 0:
		return self, nil
	}
	raw, err := base64.StdEncoding.DecodeString(values[0])
	if err == nil {
		err = json.Unmarshal(raw, &from)
	}
	if err != nil || len(values) != 1 || from.Role == identity.RoleControl {
		return identity.Peer{}, errors.New("the caller of a forwarded call cannot be read")
	}
	return from, nil
}

// originKey is the context key of the address that a forwarded call came from.
type originKey struct{}

// withOrigin adds the caller's address to the context of a forwarded call.
func withOrigin(ctx context.Context) context.Context {
	if values := metadata.ValueFromIncomingContext(ctx, addressHeader); len(values) == 1 {
		return context.WithValue(ctx, originKey{}, values[0])
	}
	return ctx
}

// outgoing returns the context to forward a call with: its metadata has the caller's identity and address.
func outgoing(ctx context.Context) (context.Context, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, addressHeader, addressOf(ctx))
	from := caller(ctx)
	if from == (identity.Peer{}) {
		return ctx, nil
	}
	raw, err := json.Marshal(from)
	if err != nil {
		return nil, fmt.Errorf("encode the caller: %w", err)
	}
	return metadata.AppendToOutgoingContext(ctx, callerHeader, base64.StdEncoding.EncodeToString(raw)), nil
}

// forwardTo returns the connection to the control that must serve the call; nil: this one. The caller must call release
// when the call has ended, if there is a connection.
func (i interceptor) forwardTo(ctx context.Context, method string, request any) (conn *grpc.ClientConn, release func(), err error) {
	by := servedBy[method]
	if i.peers == nil || by == local || i.control.Leadership.IsLeader() {
		return nil, nil, nil
	}
	if mayAbort(method, request) && i.control.Waves.AbortsWithoutLeader() {
		return nil, nil, nil
	}
	if r, ok := request.(interface{ GetLocal() bool }); ok && r.GetLocal() {
		return nil, nil, nil
	}
	if isForwarded(ctx) {
		if by == leaderOnly {
			reason := "the control that led a moment ago no longer does"
			if err := i.control.Leadership.DiskError(); err != nil {
				reason += ": " + err.Error()
			}
			return nil, nil, status.Error(codes.Unavailable, reason)
		}
		return nil, nil, nil
	}
	return i.awaitLeader(ctx, by)
}

// awaitLeader waits for a leader that can be reached, and returns the connection. It returns nil if this control must
// serve the call: because it leads by now, or because there is no leader and the call does not need one.
func (i interceptor) awaitLeader(ctx context.Context, by server) (conn *grpc.ClientConn, release func(), err error) {
	timeout := electionTimeout
	var diskError error
	if !i.control.Leadership.Replicated() { // no other control can become the leader
		diskError = i.control.Leadership.DiskError()
	}
	if by == leaderIfAny || diskError != nil {
		timeout = leaderIfAnyTimeout
	}
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		changed := i.control.Leadership.Changed()
		if i.control.Leadership.IsLeader() {
			return nil, nil, nil
		}
		if endpoint := i.control.Leadership.Leader(); endpoint != "" {
			conn, release, err := i.peers.lease(endpoint)
			if err != nil {
				return nil, nil, err
			}
			if i.awaitConnected(waiting, conn, endpoint) {
				return conn, release, nil
			}
			release()
		}
		poll := time.NewTimer(leaderPollInterval)
		select {
		case <-changed:
		case <-poll.C:
		case <-waiting.Done():
		}
		poll.Stop()
		switch {
		case ctx.Err() != nil:
			return nil, nil, context.Cause(ctx)
		case waiting.Err() == nil:
		case by == leaderIfAny:
			return nil, nil, nil
		case diskError != nil:
			return nil, nil, status.Error(codes.FailedPrecondition, "nothing was changed: "+diskError.Error())
		default:
			return nil, nil, status.Error(codes.FailedPrecondition, errNoLeader.Error())
		}
	}
}

// awaitConnected waits until the connection to the leader is ready, and returns false if another control leads before.
// A call over a broken connection would end with an unknown outcome.
func (i interceptor) awaitConnected(ctx context.Context, conn *grpc.ClientConn, endpoint string) bool {
	for i.control.Leadership.Leader() == endpoint {
		state := conn.GetState()
		if state == connectivity.Ready {
			return true
		}
		conn.Connect()
		poll, cancel := context.WithTimeout(ctx, leaderPollInterval)
		conn.WaitForStateChange(poll, state)
		cancel()
		if ctx.Err() != nil {
			return false
		}
	}
	return false
}

// notDelivered reports whether a forwarded call did not reach the leader, so that this control may serve it.
func notDelivered(err error) bool { return status.Code(err) == codes.Unavailable }

// forwardUnary sends a call to another control and returns its response.
func (i interceptor) forwardUnary(ctx context.Context, conn *grpc.ClientConn, method string, request any) (any, error) {
	_, output, err := messageTypes(method)
	if err != nil {
		return nil, err
	}
	ctx, err = outgoing(ctx)
	if err != nil {
		return nil, err
	}
	response := output.New().Interface()
	return response, conn.Invoke(ctx, method, request, response)
}

// forwardStream copies the messages of a stream from and to another control. responded reports whether the caller has
// received any.
func (i interceptor) forwardStream(stream grpc.ServerStream, conn *grpc.ClientConn, method string, info *grpc.StreamServerInfo) (responded bool, err error) {
	input, output, err := messageTypes(method)
	if err != nil {
		return false, err
	}
	ctx, err := outgoing(stream.Context())
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if longRunning[method] {
		go func() { // otherwise the call would delay the stop of this control
			select {
			case <-i.control.StreamsEnded():
				cancel()
			case <-ctx.Done():
			}
		}()
	}
	desc := &grpc.StreamDesc{ClientStreams: info.IsClientStream, ServerStreams: info.IsServerStream}
	forwarded, err := conn.NewStream(ctx, desc, method)
	if err != nil {
		return false, err
	}
	sent := make(chan error, 1)
	go func() { sent <- copyRequests(stream, forwarded, input) }() // ends with the stream, at the latest when this call returns
	for {
		m := output.New().Interface()
		err := forwarded.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return responded, nil
		}
		if err != nil && longRunning[method] && i.stopping() {
			return responded, fleet.ErrClosed // the client calls another control; it would not after a cancelled call
		}
		if err != nil {
			return responded, err
		}
		responded = true
		if err := stream.SendMsg(m); err != nil {
			return true, err
		}
		if !info.IsServerStream {
			return true, nil
		}
		select {
		case err := <-sent:
			if err != nil {
				return true, err
			}
			sent = nil
		default:
		}
	}
}

func (i interceptor) stopping() bool {
	select {
	case <-i.control.StreamsEnded():
		return true
	default:
		return false
	}
}

// copyRequests forwards the caller's messages until the caller has sent all.
func copyRequests(from grpc.ServerStream, to grpc.ClientStream, input protoreflect.MessageType) error {
	for {
		m := input.New().Interface()
		err := from.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return to.CloseSend()
		}
		if err != nil {
			return err
		}
		if err := to.SendMsg(m); err != nil {
			return nil // the other control has ended the call; RecvMsg returns its error
		}
	}
}

// messageTypes returns the request and response types of a method.
func messageTypes(method string) (input, output protoreflect.MessageType, err error) {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		return nil, nil, fmt.Errorf("look for %s: %w", method, err)
	}
	described, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, nil, fmt.Errorf("%s is not a method", method)
	}
	if input, err = protoregistry.GlobalTypes.FindMessageByName(described.Input().FullName()); err != nil {
		return nil, nil, err
	}
	output, err = protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	return input, output, err
}
