package api

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

var (
	// errTooLarge and errMalformed are returned for messages that pyservectl does not send.
	errTooLarge  = errors.New("too large")
	errMalformed = errors.New("malformed call")
)

// statusCodes are the codes of errors from other packages. An error that is not listed is Internal.
var statusCodes = []struct {
	err  error
	code codes.Code
}{
	{context.Canceled, codes.Canceled},
	{context.DeadlineExceeded, codes.DeadlineExceeded},
	{control.ErrInterrupted, codes.Aborted},
	{control.ErrNameTaken, codes.AlreadyExists},
	{control.ErrNameHeld, codes.AlreadyExists},
	{control.ErrSimilarName, codes.AlreadyExists},
	{control.ErrNotRegistered, codes.PermissionDenied},
	{control.ErrRevoked, codes.PermissionDenied},
	{control.ErrNoNode, codes.NotFound},
	{control.ErrContextRevoked, codes.Unauthenticated},
	{control.ErrRotation, codes.FailedPrecondition},
	{control.ErrGossipKey, codes.FailedPrecondition},
	{control.ErrReleaseKey, codes.FailedPrecondition},
	{control.ErrSealKey, codes.FailedPrecondition},
	{store.ErrTokenNotFound, codes.NotFound},
	{store.ErrTokenExpired, codes.PermissionDenied},
	{store.ErrTokenUsedUp, codes.PermissionDenied},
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
	{control.ErrInvalid, codes.InvalidArgument},
	{control.ErrNoRevision, codes.NotFound},
	{control.ErrInvalidQuery, codes.InvalidArgument},
	{control.ErrNoRollout, codes.FailedPrecondition},
	{control.ErrNoServingNode, codes.FailedPrecondition},
	{control.ErrControlRunning, codes.AlreadyExists},
	{store.ErrInvalidBackup, codes.InvalidArgument},
	{store.ErrForeignBackup, codes.InvalidArgument},
	{store.ErrBackupKey, codes.InvalidArgument},
	{control.ErrRemoved, codes.FailedPrecondition}, // Peers.Announce relies on it
	{control.ErrCopied, codes.AlreadyExists},       // so does it on this
	{control.ErrNoControl, codes.NotFound},
	{store.ErrTooOld, codes.FailedPrecondition},
	{control.ErrDrainRefused, codes.FailedPrecondition},
	{control.ErrLastBackend, codes.FailedPrecondition},
	{control.ErrNotInConfiguration, codes.NotFound},
	{control.ErrInService, codes.NotFound},
	{control.ErrNoFailure, codes.NotFound},
	{control.ErrCommandFailed, codes.FailedPrecondition},
	{control.ErrNotLeader, codes.Unavailable},
	{control.ErrCannotFollow, codes.Unavailable},
	{store.ErrNotLeader, codes.Unavailable},
	{store.ErrOutcomeUnknown, codes.Unavailable},
	{fleet.ErrLeadershipLost, codes.Unavailable},
	{fleet.ErrSuperseded, codes.Aborted},
	{fleet.ErrAttendance, codes.InvalidArgument},
	{fleet.ErrNotConnected, codes.NotFound},
	{fleet.ErrDisconnected, codes.Aborted},
	{fleet.ErrBusy, codes.ResourceExhausted},
	{errTooLarge, codes.ResourceExhausted},
	{errSlowCaller, codes.DeadlineExceeded},
	{errMalformed, codes.InvalidArgument},
}

// statusError converts an error to one with a status code. All errors of calls pass through it.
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
