package waves

import (
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// IsOpen reports whether r is a running or paused rollout. r may be nil.
func IsOpen(r *storev1.Rollout) bool {
	return r.GetState() == storev1.RolloutState_ROLLOUT_STATE_RUNNING || r.GetState() == storev1.RolloutState_ROLLOUT_STATE_PAUSED
}

// GetsNewRevision reports whether a node should serve the new revision.
func GetsNewRevision(r *storev1.Rollout, node string) bool {
	_, listed := slices.BinarySearch(r.GetExceptions(), node)
	return listed != r.GetNewByDefault()
}

// withWave returns a copy of r with a new wave started. all lists the registered nodes, and chosen lists the
// nodes that receive the new revision. Only the smaller of the chosen and unchosen groups is stored, so that a
// joining node receives the same revision as the majority.
func withWave(r *storev1.Rollout, wave int, all, chosen []string) *storev1.Rollout {
	next := proto.CloneOf(r)
	next.Wave, next.NewByDefault = uint32(wave), 2*len(chosen) > len(all)
	next.Exceptions = nil
	for _, name := range all {
		if slices.Contains(chosen, name) != next.GetNewByDefault() {
			next.Exceptions = append(next.Exceptions, name)
		}
	}
	slices.Sort(next.Exceptions)
	return next
}

// policyOf converts validated rollout settings to a Policy.
func policyOf(m *resourcev1.Rollout) Policy {
	w := Policy{MaxWait: m.GetMaxWait().AsDuration(), StopOnLowTraffic: m.GetOnLittleTraffic() == model.OnLittleTrafficStop}
	for _, text := range m.GetWaves() {
		if number, percent, ok := model.ParseWave(text); ok {
			w.Sizes = append(w.Sizes, Size{Number: number, Percent: percent})
		}
	}
	return w
}

// rolloutOrder sorts nodes in update order. The order is pseudo-random per rollout, so a different node goes
// first each time, and identical on every control node.
func rolloutOrder(r *storev1.Rollout, names []string) []string {
	turn := func(name string) string {
		h := sha256.Sum256(append(r.GetRevision().GetRelease().GetSignature(), name...))
		return string(h[:])
	}
	turns := make(map[string]string, len(names))
	for _, name := range names {
		turns[name] = turn(name)
	}
	return slices.SortedFunc(slices.Values(names), func(a, b string) int { return strings.Compare(turns[a], turns[b]) })
}
