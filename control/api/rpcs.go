package api

import (
	"github.com/pyserve/pyserve/control/identity"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// An rpc specifies how the interceptor handles calls of one method.
type rpc struct {
	role   identity.Role // required of the caller
	server server
	flags  rpcFlags
	team   teamRule
}

// User roles are cumulative: a viewer reads state, an editor also applies configs, an operator also drains
// nodes, and an admin also manages access. Machine roles include no other role.
const (
	anonymous identity.Role = 0 // a caller without a certificate

	roleNode     = identity.RoleNode
	roleControl  = identity.RoleControl
	roleViewer   = identity.RoleViewer
	rolePlanner  = identity.RolePlanner
	roleEditor   = identity.RoleEditor
	roleOperator = identity.RoleOperator
	roleAdmin    = identity.RoleAdmin
)

// server selects the control node that serves a call. The zero value is invalid.
type server uint8

const (
	// local calls are served by the receiving control node.
	local server = iota + 1
	// leaderIfAny calls are served by the leader, which sees all nodes, or locally if there is no leader.
	leaderIfAny
	// leaderOnly calls are served by the leader and fail if there is none.
	leaderOnly
)

type rpcFlags uint8

const (
	// audited marks mutating methods, whose calls are recorded in the audit trail.
	audited rpcFlags = 1 << iota
	// revokes marks methods that revoke access. They are idempotent and must not fail because the leader is
	// unresponsive.
	revokes
	// longRunning marks methods that stream indefinitely.
	longRunning

	// unaudited methods appear in the audit trail only if the caller is denied.
	unaudited rpcFlags = 0
)

func (r rpc) is(flag rpcFlags) bool { return r.flags&flag != 0 }

// rpcs has one row per method. Unlisted methods are rejected. The rows are unkeyed, so that none can omit a
// column.
var rpcs = map[string]rpc{
	fleetv1.Enrollment_Enroll_FullMethodName: {anonymous, leaderOnly, audited, denied},
	// The caller is authenticated by its token.
	fleetv1.Enrollment_Join_FullMethodName: {anonymous, leaderOnly, audited, denied},
	// The proof is bound to this connection.
	fleetv1.Enrollment_ProveToken_FullMethodName: {anonymous, local, unaudited, denied},

	replicav1.Replica_Attend_FullMethodName: {roleControl, local, unaudited, denied},
	replicav1.Replica_Write_FullMethodName:  {roleControl, local, unaudited, denied},
	// The store forwards its write to the leader.
	replicav1.Replica_Announce_FullMethodName:     {roleControl, local, unaudited, denied},
	replicav1.Replica_ListVerdicts_FullMethodName: {roleControl, local, unaudited, denied},

	// An upload publishes nothing.
	sitev1.Sites_Upload_FullMethodName:    {rolePlanner, leaderOnly, unaudited, confined},
	sitev1.Sites_Fetch_FullMethodName:     {roleNode, local, unaudited, denied},
	sitev1.Sites_Copy_FullMethodName:      {roleControl, local, unaudited, denied},
	sitev1.Sites_Replicate_FullMethodName: {roleControl, local, unaudited, denied},

	fleetv1.Fleet_Connect_FullMethodName:   {roleNode, local, unaudited, denied},
	fleetv1.Fleet_CheckNode_FullMethodName: {roleNode, leaderOnly, unaudited, denied},
	// Any control node can renew a certificate, so that certificates do not expire in a leaderless cluster.
	fleetv1.Fleet_Renew_FullMethodName: {roleNode, leaderIfAny, unaudited, denied},

	operatorv1.Operator_GetStatus_FullMethodName:        {roleViewer, leaderIfAny, unaudited, filtered(ownStatus)},
	operatorv1.Operator_WatchStatus_FullMethodName:      {roleViewer, leaderIfAny, longRunning, filtered(ownStatus)},
	operatorv1.Operator_ListProblems_FullMethodName:     {roleViewer, leaderIfAny, unaudited, confined},
	operatorv1.Operator_GetConfig_FullMethodName:        {roleViewer, leaderIfAny, unaudited, confined},
	operatorv1.Operator_ListRoutes_FullMethodName:       {roleViewer, leaderIfAny, unaudited, filtered(ownRoutes)},
	operatorv1.Operator_ListBackends_FullMethodName:     {roleViewer, leaderIfAny, unaudited, filtered(ownBackends)},
	operatorv1.Operator_GetLocalCa_FullMethodName:       {roleViewer, leaderIfAny, unaudited, shared},
	operatorv1.Operator_ListCertificates_FullMethodName: {roleViewer, leaderIfAny, unaudited, filtered(ownCertificates)},
	operatorv1.Operator_ListControls_FullMethodName:     {roleViewer, leaderIfAny, unaudited, shared},
	operatorv1.Operator_ListRevisions_FullMethodName:    {roleViewer, leaderIfAny, unaudited, confined},
	operatorv1.Operator_Explain_FullMethodName:          {roleViewer, leaderIfAny, unaudited, filtered(ownExplanation)},
	operatorv1.Operator_ExplainBackend_FullMethodName:   {roleViewer, leaderIfAny, unaudited, filtered(ownEvidence)},
	operatorv1.Operator_WatchEvents_FullMethodName:      {roleViewer, leaderIfAny, longRunning, filtered(ownEvents)},
	operatorv1.Operator_ListSamples_FullMethodName:      {roleViewer, leaderIfAny, unaudited, filtered(ownSamples)},
	operatorv1.Operator_ExplainFailure_FullMethodName:   {roleViewer, leaderIfAny, unaudited, filtered(ownFailure)},
	operatorv1.Operator_ListMaintenance_FullMethodName:  {roleViewer, leaderIfAny, unaudited, filtered(ownMaintenance)},
	operatorv1.Operator_ListFailures_FullMethodName:     {roleViewer, leaderIfAny, unaudited, filtered(ownFailures)},
	operatorv1.Operator_DiffRevisions_FullMethodName:    {roleViewer, leaderIfAny, unaudited, confined},
	operatorv1.Operator_GetApply_FullMethodName:         {roleViewer, leaderIfAny, unaudited, filtered(ownApply)},
	operatorv1.Operator_Diff_FullMethodName:             {roleViewer, leaderIfAny, unaudited, confined},
	// Viewers call it so that diff can skip stored files.
	operatorv1.Operator_FindFiles_FullMethodName: {roleViewer, leaderIfAny, unaudited, confined},

	operatorv1.Operator_GetTraffic_FullMethodName:        {roleViewer, leaderIfAny, unaudited, filtered(ownTraffic)},
	operatorv1.Operator_GetTrafficHistory_FullMethodName: {roleViewer, leaderIfAny, unaudited, confined},
	operatorv1.Operator_GetRoutePolicies_FullMethodName:  {roleViewer, leaderIfAny, unaudited, confined},

	operatorv1.Operator_GetRollout_FullMethodName: {roleViewer, leaderIfAny, unaudited, filtered(ownRollout)},

	operatorv1.Operator_GetCluster_FullMethodName:    {roleViewer, leaderIfAny, unaudited, shared},
	operatorv1.Operator_RenameCluster_FullMethodName: {roleAdmin, leaderOnly, audited, denied},

	// A planner may also call it; see mayCall.
	operatorv1.Operator_Apply_FullMethodName:         {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_Test_FullMethodName:          {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_Rollback_FullMethodName:      {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_ChangeRollout_FullMethodName: {roleEditor, leaderOnly, audited, confined},

	// All owners share the ACME account's rate limits.
	operatorv1.Operator_RenewCertificate_FullMethodName: {roleEditor, leaderOnly, audited, denied},
	operatorv1.Operator_Purge_FullMethodName:            {roleEditor, leaderOnly, audited, confined},

	// The leader enforces the drain limit.
	operatorv1.Operator_Drain_FullMethodName:   {roleOperator, leaderOnly, audited, denied},
	operatorv1.Operator_Undrain_FullMethodName: {roleOperator, leaderOnly, audited, denied},
	// The leader tracks delivery.
	operatorv1.Operator_DrainBackend_FullMethodName:     {roleOperator, leaderOnly, audited, denied},
	operatorv1.Operator_UndrainBackend_FullMethodName:   {roleOperator, leaderOnly, audited, denied},
	operatorv1.Operator_BeginMaintenance_FullMethodName: {roleOperator, leaderOnly, audited, delegated},
	operatorv1.Operator_EndMaintenance_FullMethodName:   {roleOperator, leaderOnly, audited, delegated},

	operatorv1.Operator_ListServices_FullMethodName:   {roleViewer, leaderIfAny, unaudited, filtered(ownServices)},
	operatorv1.Operator_AddMembers_FullMethodName:     {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_RemoveMembers_FullMethodName:  {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_ReplaceMembers_FullMethodName: {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_Deploy_FullMethodName:         {roleEditor, leaderOnly, audited, confined},
	operatorv1.Operator_ListDeploys_FullMethodName:    {roleViewer, leaderIfAny, unaudited, confined},

	operatorv1.Operator_RemoveControl_FullMethodName: {roleAdmin, leaderOnly, audited, denied},

	operatorv1.Operator_ListTeams_FullMethodName:  {roleViewer, leaderIfAny, unaudited, filtered(ownTeam)},
	operatorv1.Operator_CreateTeam_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Operator_UpdateTeam_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Operator_DeleteTeam_FullMethodName: {roleAdmin, leaderOnly, audited, denied},

	operatorv1.Access_CreateToken_FullMethodName:      {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_ListTokens_FullMethodName:       {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_RevokeToken_FullMethodName:      {roleAdmin, leaderOnly, audited | revokes, denied},
	operatorv1.Access_RevokeNode_FullMethodName:       {roleAdmin, leaderOnly, audited | revokes, denied},
	operatorv1.Access_CreateContext_FullMethodName:    {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_ListContexts_FullMethodName:     {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_RevokeContext_FullMethodName:    {roleAdmin, leaderOnly, audited | revokes, denied},
	operatorv1.Access_RotateAuthority_FullMethodName:  {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_FinishRotation_FullMethodName:   {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_GetAuthority_FullMethodName:     {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_RotateSessionKey_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_RotateLocalCa_FullMethodName:    {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_RotateGossipKey_FullMethodName:  {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_CancelGossipKey_FullMethodName:  {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_GetGossipKey_FullMethodName:     {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_RotateReleaseKey_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_CancelReleaseKey_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_GetReleaseKey_FullMethodName:    {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_RotateSealKey_FullMethodName:    {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_CancelSealKey_FullMethodName:    {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_GetSealKey_FullMethodName:       {roleAdmin, leaderIfAny, unaudited, denied},
	operatorv1.Access_ListAudit_FullMethodName:        {roleAdmin, leaderIfAny, unaudited, denied},
	// A backup changes nothing, but exports all data.
	operatorv1.Access_Backup_FullMethodName:   {roleAdmin, leaderIfAny, audited, denied},
	operatorv1.Access_Restore_FullMethodName:  {roleAdmin, leaderOnly, audited, denied},
	operatorv1.Access_TakeOver_FullMethodName: {roleAdmin, leaderOnly, audited, denied},
}

// mayCall reports whether a role may call a method that requires the role need. A planner may call Apply, whose
// handler restricts it to dry runs.
func mayCall(role, need identity.Role, method string) bool {
	return role.Includes(need) || role == identity.RolePlanner && method == operatorv1.Operator_Apply_FullMethodName
}

// managedMayServe reports whether a managed control node serves a method that requires the role need. The caller's role
// is irrelevant, because users who hold the cluster's keys can issue any certificate. Diff would parse their configs.
func managedMayServe(need identity.Role, method string) bool {
	return need == roleNode || need == roleViewer && method != operatorv1.Operator_Diff_FullMethodName ||
		method == fleetv1.Enrollment_Enroll_FullMethodName
}
