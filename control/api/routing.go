package api

import (
	"context"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// server selects the control node that serves a call. The zero value is invalid, so that a test can detect
// methods missing from servedBy.
type server uint8

const (
	// local calls are served by the receiving control node.
	local server = iota + 1
	// leaderIfAny calls are served by the leader, which sees all nodes, or locally if there is no leader.
	leaderIfAny
	// leaderOnly calls are served by the leader and fail if there is none.
	leaderOnly
)

// servedBy maps each method to the control node that serves it.
var servedBy = map[string]server{
	fleetv1.Enrollment_Enroll_FullMethodName:     leaderOnly,
	fleetv1.Enrollment_Join_FullMethodName:       leaderOnly,
	fleetv1.Enrollment_ProveToken_FullMethodName: local, // the proof is bound to this connection

	sitev1.Sites_Upload_FullMethodName:    leaderOnly,
	sitev1.Sites_Fetch_FullMethodName:     local,
	sitev1.Sites_Copy_FullMethodName:      local,
	sitev1.Sites_Replicate_FullMethodName: local,

	fleetv1.Fleet_Connect_FullMethodName: local,
	// Any control node can renew a certificate, so that certificates do not expire in a leaderless cluster.
	fleetv1.Fleet_Renew_FullMethodName: leaderIfAny,

	replicav1.Replica_Attend_FullMethodName:       local,
	replicav1.Replica_Write_FullMethodName:        local,
	replicav1.Replica_ListVerdicts_FullMethodName: local,
	replicav1.Replica_Announce_FullMethodName:     local, // the store forwards its write to the leader

	operatorv1.Operator_GetCluster_FullMethodName:        leaderIfAny,
	operatorv1.Operator_RenameCluster_FullMethodName:     leaderOnly,
	operatorv1.Operator_GetTraffic_FullMethodName:        leaderIfAny,
	operatorv1.Operator_GetTrafficHistory_FullMethodName: leaderIfAny,
	operatorv1.Operator_GetRoutePolicies_FullMethodName:  leaderIfAny,

	operatorv1.Operator_GetStatus_FullMethodName:        leaderIfAny,
	operatorv1.Operator_WatchStatus_FullMethodName:      leaderIfAny,
	operatorv1.Operator_ListProblems_FullMethodName:     leaderIfAny,
	operatorv1.Operator_GetConfig_FullMethodName:        leaderIfAny,
	operatorv1.Operator_ListRoutes_FullMethodName:       leaderIfAny,
	operatorv1.Operator_ListBackends_FullMethodName:     leaderIfAny,
	operatorv1.Operator_ListCertificates_FullMethodName: leaderIfAny,
	operatorv1.Operator_ListRevisions_FullMethodName:    leaderIfAny,
	operatorv1.Operator_Explain_FullMethodName:          leaderIfAny,
	operatorv1.Operator_ExplainBackend_FullMethodName:   leaderIfAny,
	operatorv1.Operator_Diff_FullMethodName:             leaderIfAny,
	operatorv1.Operator_FindFiles_FullMethodName:        leaderIfAny,
	operatorv1.Operator_ListControls_FullMethodName:     leaderIfAny,
	operatorv1.Operator_WatchEvents_FullMethodName:      leaderIfAny,
	operatorv1.Operator_ListSamples_FullMethodName:      leaderIfAny,
	operatorv1.Operator_ExplainFailure_FullMethodName:   leaderIfAny,
	operatorv1.Operator_ListFailures_FullMethodName:     leaderIfAny,
	operatorv1.Operator_DiffRevisions_FullMethodName:    leaderIfAny,
	operatorv1.Operator_GetApply_FullMethodName:         leaderIfAny,
	operatorv1.Operator_GetRollout_FullMethodName:       leaderIfAny,
	operatorv1.Operator_ChangeRollout_FullMethodName:    leaderOnly,
	operatorv1.Operator_Apply_FullMethodName:            leaderOnly,
	operatorv1.Operator_Rollback_FullMethodName:         leaderOnly,
	operatorv1.Operator_RemoveControl_FullMethodName:    leaderOnly,
	operatorv1.Operator_Drain_FullMethodName:            leaderOnly, // the leader enforces the drain limit
	operatorv1.Operator_Undrain_FullMethodName:          leaderOnly,
	operatorv1.Operator_DrainBackend_FullMethodName:     leaderOnly, // the leader tracks delivery
	operatorv1.Operator_UndrainBackend_FullMethodName:   leaderOnly,
	operatorv1.Operator_ListServices_FullMethodName:     leaderIfAny,
	operatorv1.Operator_AddMembers_FullMethodName:       leaderOnly,
	operatorv1.Operator_RemoveMembers_FullMethodName:    leaderOnly,
	operatorv1.Operator_ReplaceMembers_FullMethodName:   leaderOnly,
	operatorv1.Operator_BeginMaintenance_FullMethodName: leaderOnly,
	operatorv1.Operator_EndMaintenance_FullMethodName:   leaderOnly,
	operatorv1.Operator_Purge_FullMethodName:            leaderOnly,
	operatorv1.Operator_RenewCertificate_FullMethodName: leaderOnly,
	operatorv1.Operator_ListMaintenance_FullMethodName:  leaderIfAny,

	operatorv1.Operator_ListTeams_FullMethodName:  leaderIfAny,
	operatorv1.Operator_CreateTeam_FullMethodName: leaderOnly,
	operatorv1.Operator_UpdateTeam_FullMethodName: leaderOnly,
	operatorv1.Operator_DeleteTeam_FullMethodName: leaderOnly,

	operatorv1.Access_CreateToken_FullMethodName:      leaderOnly,
	operatorv1.Access_ListTokens_FullMethodName:       leaderIfAny,
	operatorv1.Access_ListAudit_FullMethodName:        leaderIfAny,
	operatorv1.Access_GetAuthority_FullMethodName:     leaderIfAny,
	operatorv1.Access_RotateAuthority_FullMethodName:  leaderOnly,
	operatorv1.Access_FinishRotation_FullMethodName:   leaderOnly,
	operatorv1.Access_RotateGossipKey_FullMethodName:  leaderOnly,
	operatorv1.Access_CancelGossipKey_FullMethodName:  leaderOnly,
	operatorv1.Access_GetGossipKey_FullMethodName:     leaderIfAny,
	operatorv1.Access_RotateReleaseKey_FullMethodName: leaderOnly,
	operatorv1.Access_CancelReleaseKey_FullMethodName: leaderOnly,
	operatorv1.Access_GetReleaseKey_FullMethodName:    leaderIfAny,
	operatorv1.Access_RotateSealKey_FullMethodName:    leaderOnly,
	operatorv1.Access_CancelSealKey_FullMethodName:    leaderOnly,
	operatorv1.Access_GetSealKey_FullMethodName:       leaderIfAny,
	operatorv1.Access_RevokeToken_FullMethodName:      leaderOnly,
	operatorv1.Access_RevokeNode_FullMethodName:       leaderOnly,
	operatorv1.Access_CreateContext_FullMethodName:    leaderOnly,
	operatorv1.Access_ListContexts_FullMethodName:     leaderIfAny,
	operatorv1.Access_RevokeContext_FullMethodName:    leaderOnly,
	operatorv1.Access_Backup_FullMethodName:           leaderIfAny,
	operatorv1.Access_Restore_FullMethodName:          leaderOnly,
}

// longRunning is the set of methods that stream indefinitely.
var longRunning = map[string]bool{
	operatorv1.Operator_WatchStatus_FullMethodName: true,
	operatorv1.Operator_WatchEvents_FullMethodName: true,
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
			if leader := i.control.Leadership.Leader(); leader != "" && i.reaches(leader) {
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

// reaches reports whether the connection to endpoint is ready, and starts connecting if it is not.
func (i interceptor) reaches(endpoint string) bool {
	if i.peers == nil {
		return false
	}
	conn, release, err := i.peers.lease(endpoint)
	if err != nil {
		return false
	}
	defer release()
	conn.Connect()
	return conn.GetState() == connectivity.Ready
}
