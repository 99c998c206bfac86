package api

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/standby"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
)

var (
	// errTooLarge and errMalformed report messages that pyservectl never sends.
	errTooLarge  = errors.New("too large")
	errMalformed = errors.New("malformed request")
)

// statusCodes maps errors to gRPC status codes. Unlisted errors map to Internal.
var statusCodes = []struct {
	err  error
	code codes.Code
}{
	{context.Canceled, codes.Canceled},
	{context.DeadlineExceeded, codes.DeadlineExceeded},
	{replication.ErrInterrupted, codes.Aborted},
	{nodes.ErrNameTaken, codes.AlreadyExists},
	{nodes.ErrNameReserved, codes.AlreadyExists},
	{nodes.ErrSimilarName, codes.AlreadyExists},
	{nodes.ErrNotRegistered, codes.PermissionDenied},
	{nodes.ErrRevoked, codes.PermissionDenied},
	{nodes.ErrNodeNotFound, codes.NotFound},
	{access.ErrContextRevoked, codes.Unauthenticated},
	{access.ErrRotation, codes.FailedPrecondition},
	{access.ErrGossipKey, codes.FailedPrecondition},
	{access.ErrReleaseKey, codes.FailedPrecondition},
	{access.ErrSealKey, codes.FailedPrecondition},
	{store.ErrTokenNotFound, codes.NotFound},
	{store.ErrTokenExpired, codes.PermissionDenied},
	{store.ErrTokenExhausted, codes.PermissionDenied},
	{store.ErrTokenName, codes.PermissionDenied},
	{store.ErrTokenKind, codes.PermissionDenied},
	{fleet.ErrClosed, codes.Unavailable},
	{fleet.ErrStalled, codes.Unavailable},
	{fleet.ErrReplaced, codes.Aborted},
	{fleet.ErrDuplicateIdentity, codes.AlreadyExists},
	{fleet.ErrHello, codes.InvalidArgument},
	{store.ErrClosed, codes.Unavailable},
	{identity.ErrTokenMalformed, codes.InvalidArgument},
	{identity.ErrTokenKind, codes.PermissionDenied},
	{identity.ErrTokenUnknown, codes.Unauthenticated},
	{store.ErrInvalid, codes.InvalidArgument},
	{teams.ErrNotFound, codes.NotFound},
	{teams.ErrRefused, codes.FailedPrecondition},
	{teams.ErrOutsideGrant, codes.PermissionDenied},
	{apply.ErrNoRevision, codes.NotFound},
	{apply.ErrUnknownRoute, codes.NotFound},
	{nodes.ErrInvalidQuery, codes.InvalidArgument},
	{waves.ErrNoRollout, codes.FailedPrecondition},
	{nodes.ErrNoServingNode, codes.FailedPrecondition},
	{assertion.ErrNoNode, codes.FailedPrecondition},
	{replication.ErrControlRunning, codes.AlreadyExists},
	{store.ErrInvalidBackup, codes.InvalidArgument},
	{store.ErrForeignBackup, codes.InvalidArgument},
	{store.ErrBackupKey, codes.InvalidArgument},
	{replication.ErrRemoved, codes.FailedPrecondition},      // Peers.Announce relies on this code
	{replication.ErrDuplicateIdentity, codes.AlreadyExists}, // Peers.Announce relies on this code
	{replication.ErrControlNotFound, codes.NotFound},
	{acme.ErrNotManaged, codes.NotFound},
	{certs.ErrNoLocalCA, codes.NotFound},
	{store.ErrTooOld, codes.FailedPrecondition},
	{nodes.ErrDrainRefused, codes.FailedPrecondition},
	{catalog.ErrLimit, codes.FailedPrecondition},
	{catalog.ErrNoMember, codes.NotFound},
	{deploy.ErrSuperseded, codes.FailedPrecondition},
	{deploy.ErrNotReplaced, codes.FailedPrecondition},
	{apply.ErrLastBackend, codes.FailedPrecondition},
	{apply.ErrNotInConfiguration, codes.NotFound},
	{apply.ErrInService, codes.NotFound},
	{nodes.ErrFailureNotFound, codes.NotFound},
	{nodes.ErrCommandFailed, codes.FailedPrecondition},
	{replication.ErrNotLeader, codes.Unavailable},
	{nodes.ErrCannotFollow, codes.Unavailable},
	{standby.ErrOriginalNode, codes.Unavailable},
	{standby.ErrNotEmpty, codes.FailedPrecondition},
	{store.ErrNotLeader, codes.Unavailable},
	{store.ErrOutcomeUnknown, codes.Unavailable},
	{fleet.ErrLeadershipLost, codes.Unavailable},
	{fleet.ErrSuperseded, codes.Aborted},
	{fleet.ErrFollowerHello, codes.InvalidArgument},
	{fleet.ErrNotConnected, codes.NotFound},
	{fleet.ErrDisconnected, codes.Aborted},
	{fleet.ErrBusy, codes.ResourceExhausted},
	{sites.ErrFull, codes.ResourceExhausted},
	{sites.ErrInvalid, codes.InvalidArgument},
	{sitestore.ErrNotFound, codes.NotFound},
	{sitestore.ErrCorrupt, codes.DataLoss},
	{errTooLarge, codes.ResourceExhausted},
	{errSlowCaller, codes.DeadlineExceeded},
	{errMalformed, codes.InvalidArgument},
}

// statusError converts err to a gRPC status error. Every RPC error passes through it.
func statusError(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	code := codes.Internal
	for _, c := range statusCodes {
		if errors.Is(err, c.err) {
			code = c.code
			break
		}
	}
	return status.Error(code, err.Error())
}

// errorWithReason returns a status error that callers can recognize with hasReason.
func errorWithReason(code codes.Code, message, reason string) error {
	detail := &errdetails.ErrorInfo{Reason: reason}
	s, _ := status.New(code, message).WithDetails(detail) // fails only for the code OK
	return s.Err()
}

func hasReason(err error, reason string) bool {
	return slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		info, ok := detail.(*errdetails.ErrorInfo)
		return ok && info.GetReason() == reason
	})
}
