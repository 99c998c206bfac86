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

	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Metadata keys of a forwarded call. They are trusted only if the caller has a control node certificate.
const (
	callerHeader  = "pyserve-caller"
	addressHeader = "pyserve-caller-address"
)

const (
	// leaderIfAnyTimeout is the maximum time a leaderIfAny call waits for a leader before it is served
	// locally.
	leaderIfAnyTimeout = time.Second
	// leaderPollInterval is the polling interval for leader and connection changes that the store does not
	// signal.
	leaderPollInterval = 50 * time.Millisecond
)

// Reasons in the details of an error. In both cases, the call has had no effect.
const (
	steppedDownReason = "LEADER_STEPPED_DOWN" // a forwarded call reached a former leader
	noLeaderReason    = "NO_LEADER"
)

// errNoLeader is returned for mutating calls while there is no leader.
var errNoLeader = errors.New("no leader: too few control nodes are reachable; " +
	"changes are rejected until a majority is available (see pyservectl get controls)")

// isForwarded reports whether another control node forwarded the call.
func isForwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, addressHeader)) > 0
}

// originalCaller returns the original caller of a forwarded call, or self if the call was not forwarded.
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
		return identity.Peer{}, errors.New("malformed caller metadata in forwarded call")
	}
	return from, nil
}

// originKey is the context key for the original caller's address.
type originKey struct{}

// withOrigin adds the caller's address to the context of a forwarded call.
func withOrigin(ctx context.Context) context.Context {
	if values := metadata.ValueFromIncomingContext(ctx, addressHeader); len(values) == 1 {
		return context.WithValue(ctx, originKey{}, values[0])
	}
	return ctx
}

// outgoing returns a context for forwarding a call, with the caller's identity and address in its metadata.
func outgoing(ctx context.Context) (context.Context, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, addressHeader, addressOf(ctx))
	from := caller(ctx)
	if from == (identity.Peer{}) {
		return ctx, nil
	}
	raw, err := json.Marshal(from)
	if err != nil {
		return nil, fmt.Errorf("encode caller metadata: %w", err)
	}
	return metadata.AppendToOutgoingContext(ctx, callerHeader, base64.StdEncoding.EncodeToString(raw)), nil
}

// forwardTo returns a connection to the control node that must serve the call, or nil to serve it locally. If
// conn is non-nil, the caller must call release when the call is done.
func (i interceptor) forwardTo(
	ctx context.Context, method string, request any,
) (conn *grpc.ClientConn, release func(), err error) {
	by := rpcs[method].server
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
			reason := "leader stepped down"
			if err := i.control.Leadership.DiskError(); err != nil {
				reason += ": " + err.Error()
			}
			return nil, nil, errorWithReason(codes.Unavailable, reason, steppedDownReason)
		}
		return nil, nil, nil
	}
	return i.awaitLeader(ctx, by)
}

// awaitLeader waits for a reachable leader and returns a connection to it. It returns a nil connection if the
// call must be served locally, because this control node became the leader or the call can proceed without a
// leader.
func (i interceptor) awaitLeader(ctx context.Context, by server) (conn *grpc.ClientConn, release func(), err error) {
	timeout := i.control.Leadership.ElectionWait()
	var diskError error
	if !i.control.Leadership.Replicated() { // no other control node can become the leader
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
		if leader := i.leader(); leader.endpoint != "" {
			conn, release, err := i.peers.lease(leader)
			if err != nil {
				return nil, nil, err
			}
			if i.awaitConnected(waiting, conn, leader) {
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
			return nil, nil, errorWithReason(codes.FailedPrecondition, errNoLeader.Error(), noLeaderReason)
		}
	}
}

// leader returns the leader, or the zero value if there is none or this control node leads.
func (i interceptor) leader() target { return targetOf(i.control.Leadership.LeaderRecord()) }

// awaitConnected waits until the connection to the leader is ready. It returns false if the leader changes
// first. A call over a broken connection would have an unknown outcome.
func (i interceptor) awaitConnected(ctx context.Context, conn *grpc.ClientConn, leader target) bool {
	for i.leader() == leader {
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

// notDelivered reports whether a forwarded call failed to reach the leader and may be served locally.
func notDelivered(err error) bool { return status.Code(err) == codes.Unavailable }

// forwardCall forwards a unary call; here reports whether it must be served locally instead. A follower learns late that
// its leader has stepped down, so a call that was refused for this reason is repeated during an election.
func (i interceptor) forwardCall(ctx context.Context, method string, request any) (response any, here bool, err error) {
	for began := time.Now(); ; {
		conn, release, err := i.forwardTo(ctx, method, request)
		if conn == nil {
			return nil, err == nil, err
		}
		response, err = i.forwardUnary(ctx, conn, method, request)
		release()
		if !hasReason(err, steppedDownReason) || time.Since(began) > i.control.Leadership.ElectionWait() {
			return response, notDelivered(err) && rpcs[method].server != leaderOnly, err
		}
		select {
		case <-time.After(leaderPollInterval):
		case <-ctx.Done():
			return nil, false, context.Cause(ctx)
		}
	}
}

// forwardUnary forwards a unary call and returns the response.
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

// forwardStream proxies a stream to another control node. responded reports whether any message reached the
// caller.
func (i interceptor) forwardStream(
	stream grpc.ServerStream, conn *grpc.ClientConn, method string, info *grpc.StreamServerInfo,
) (responded bool, err error) {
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
	if rpcs[method].is(longRunning) {
		go func() { // keep the call from delaying shutdown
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
	go func() { sent <- copyRequests(stream, forwarded, input) }() // exits when the stream ends
	for {
		m := output.New().Interface()
		err := forwarded.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return responded, nil
		}
		if err != nil && rpcs[method].is(longRunning) && i.stopping() {
			return responded, fleet.ErrClosed // unlike a cancellation, this makes the client fail over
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

// copyRequests forwards the caller's messages until EOF.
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
			return nil // the peer ended the call; RecvMsg returns the error
		}
	}
}

// messageTypes returns the request and response types of a method.
func messageTypes(method string) (input, output protoreflect.MessageType, err error) {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		return nil, nil, fmt.Errorf("look up %s: %w", method, err)
	}
	described, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, nil, fmt.Errorf("unknown method %s", method)
	}
	if input, err = protoregistry.GlobalTypes.FindMessageByName(described.Input().FullName()); err != nil {
		return nil, nil, err
	}
	output, err = protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	return input, output, err
}

// withCancelOnLeaderChange returns a context for a long-running call served locally. The context is canceled once another
// control node is the leader and is reachable, so that the client retries on the leader, which sees all nodes.
// The caller must call stop.
func (i interceptor) withCancelOnLeaderChange(ctx context.Context) (_ context.Context, stop func()) {
	ctx, end := context.WithCancelCause(ctx)
	go func() {
		ticker := time.NewTicker(time.Second) // the store does not signal every leader change
		defer ticker.Stop()
		for {
			changed := i.control.Leadership.Changed()
			if leader := i.leader(); leader.endpoint != "" && i.reaches(leader) {
				end(replication.ErrNotLeader)
				return
			}
			select {
			case <-changed:
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, func() { end(nil) }
}

// reaches reports whether the connection to the leader is ready, and starts connecting if it is not.
func (i interceptor) reaches(leader target) bool {
	if i.peers == nil {
		return false
	}
	conn, release, err := i.peers.lease(leader)
	if err != nil {
		return false
	}
	defer release()
	conn.Connect()
	return conn.GetState() == connectivity.Ready
}

// forwardRevocation forwards a call to the leader, and retries if the leader changes before responding. The
// here result reports whether the call must be served locally.
func (i interceptor) forwardRevocation(ctx context.Context, method string, request any) (response any, here bool, err error) {
	existed := i.revocable(request)
	for repeated := false; ; repeated = true {
		conn, release, err := i.forwardTo(ctx, method, request)
		if err != nil {
			return nil, false, err
		}
		if conn == nil {
			if repeated && existed && !i.revocable(request) { // an earlier attempt succeeded
				return revoked(request), false, nil
			}
			return nil, true, nil
		}
		attempt, end := i.whileLeading(ctx)
		response, err := i.forwardUnary(attempt, conn, method, request)
		moved := attempt.Err() != nil && ctx.Err() == nil
		end()
		release()
		switch {
		case err != nil && (moved || notDelivered(err)):
			pause := time.NewTimer(leaderPollInterval)
			select {
			case <-pause.C:
				continue
			case <-ctx.Done():
				pause.Stop()
				return nil, false, context.Cause(ctx)
			}
		case status.Code(err) == codes.NotFound && repeated && existed:
			return revoked(request), false, nil
		}
		return response, false, err
	}
}

// revocable reports whether the node or token named in a revocation request exists. It returns false for user
// contexts, because they remain in the store after revocation.
func (i interceptor) revocable(request any) bool {
	switch m := request.(type) {
	case *operatorv1.RevokeNodeRequest:
		return i.control.Nodes.Registered(m.GetName())
	case *operatorv1.RevokeTokenRequest:
		return i.control.Tokens.Exists(m.GetId())
	}
	return false
}

// revoked returns the response for a revocation that an earlier attempt completed.
func revoked(request any) any {
	if m, ok := request.(*operatorv1.RevokeTokenRequest); ok {
		return &operatorv1.RevokeTokenResponse{Summary: &operatorv1.TokenSummary{Id: m.GetId()}}
	}
	return &operatorv1.RevokeNodeResponse{}
}

// whileLeading returns a context that is canceled when the leader changes. The caller must call end.
func (i interceptor) whileLeading(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	leader, done := i.control.Leadership.Leader(), make(chan struct{})
	go func() {
		defer close(done)
		poll := time.NewTicker(leaderPollInterval)
		defer poll.Stop()
		for i.control.Leadership.Leader() == leader {
			select {
			case <-poll.C:
			case <-ctx.Done():
				return
			}
		}
		cancel()
	}()
	return ctx, func() {
		cancel()
		<-done
	}
}
