package catalog

import (
	"google.golang.org/protobuf/proto"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// A service's history is part of its member list, so that one write changes both. It is limited to maxDeploys
// records and, apart from the newest, to maxHistoryBytes before compression.
const (
	maxDeploys      = 20
	maxHistoryBytes = 32 << 10
)

// LatestDeploy returns a list's newest deploy, or nil. list may be nil.
func LatestDeploy(list *storev1.MemberList) *storev1.Deploy {
	if len(list.GetDeploys()) == 0 {
		return nil
	}
	return list.Deploys[0]
}

// IsRunning reports whether a deploy has no result yet. r may be nil.
func IsRunning(r *storev1.Deploy) bool {
	return r.GetPhase() == storev1.Deploy_PHASE_CHECKING || r.GetPhase() == storev1.Deploy_PHASE_WATCHING
}

func TrimHistory(deploys []*storev1.Deploy) []*storev1.Deploy {
	size := 0
	for i := 1; i < len(deploys); i++ {
		if size += proto.Size(deploys[i]); i == maxDeploys || size > maxHistoryBytes {
			return deploys[:i]
		}
	}
	return deploys
}

// mergeHistory appends the finished deploys of a backup's list that precede all deploys of the current list.
func mergeHistory(current, saved *storev1.MemberList) {
	if len(current.GetPrevious()) == 0 {
		current.Previous = saved.GetPrevious()
	}
	for _, r := range saved.GetDeploys() {
		n := len(current.Deploys)
		if !IsRunning(r) && (n == 0 || r.GetStarted().AsTime().Before(current.Deploys[n-1].GetStarted().AsTime())) {
			current.Deploys = append(current.Deploys, r)
		}
	}
	current.Deploys = TrimHistory(current.Deploys)
}

// NeedsLeader reports whether a deploy has steps left that must happen even if its command is gone.
func NeedsLeader(r *storev1.Deploy) bool {
	return IsRunning(r) || r.GetPhase() == storev1.Deploy_PHASE_PURGING
}
