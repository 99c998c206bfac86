package deploy

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// applyProgress records the progress of the running or last apply, so that other operators can follow it. It
// is safe for concurrent use.
type applyProgress struct {
	now func() time.Time

	mu      sync.Mutex // guards the fields below
	current *operatorv1.ApplyProgress
	nodes   map[string]*operatorv1.NodeProgress
}

// begin starts recording a new apply. It returns a wrapper around emit that also records node progress, and a
// finish function that records the result.
func (p *applyProgress) begin(
	apply *operatorv1.ApplyProgress, emit func(*operatorv1.ApplyEvent),
) (_ func(*operatorv1.ApplyEvent), finish func(*operatorv1.ApplyResult, error)) {
	apply.Began = timestamppb.New(p.now())
	p.mu.Lock()
	defer p.mu.Unlock()
	p.current, p.nodes = apply, make(map[string]*operatorv1.NodeProgress)
	return func(event *operatorv1.ApplyEvent) {
			if node := event.GetNode(); node != nil {
				p.mu.Lock()
				p.nodes[node.GetName()] = node
				p.mu.Unlock()
			}
			emit(event)
		}, func(result *operatorv1.ApplyResult, err error) {
			p.mu.Lock()
			defer p.mu.Unlock()
			apply.Ended, apply.Result = timestamppb.New(p.now()), result
			if err != nil {
				apply.Error = err.Error()
			}
		}
}

// get returns the progress of the running or most recent apply, with nodes sorted by name, or nil if there has
// been no apply.
func (p *applyProgress) get() *operatorv1.ApplyProgress {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current == nil {
		return nil
	}
	m := &operatorv1.ApplyProgress{
		Revision: p.current.GetRevision(), Author: p.current.GetAuthor(), Message: p.current.GetMessage(),
		DryRun: p.current.GetDryRun(), Team: p.current.GetTeam(),
		Began: p.current.GetBegan(), Ended: p.current.GetEnded(), Result: p.current.GetResult(), Error: p.current.GetError(),
	}
	for _, node := range p.nodes {
		m.Nodes = append(m.Nodes, node)
	}
	slices.SortFunc(m.Nodes, func(a, b *operatorv1.NodeProgress) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return m
}
