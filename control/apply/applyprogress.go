package apply

import (
	"cmp"
	"errors"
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

// recordProgress records the operation's node events until finish is called with its outcome.
func (op *operation) recordProgress(next *proposal) (finish func(*operatorv1.ApplyResult, error)) {
	p, emit := op.progress, op.emit
	apply := &operatorv1.ApplyProgress{
		Revision: next.number, Author: next.author, Message: next.message, DryRun: op.options.GetDryRun(), Team: next.team,
		Began: timestamppb.New(p.now()),
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.current, p.nodes = apply, make(map[string]*operatorv1.NodeProgress)
	op.emit = func(event *operatorv1.ApplyEvent) {
		if node := event.GetNode(); node != nil {
			p.mu.Lock()
			p.nodes[node.GetName()] = node
			p.mu.Unlock()
		}
		emit(event)
	}
	return func(result *operatorv1.ApplyResult, err error) {
		op.emit = emit
		if errors.Is(err, errInWaves) {
			result, err = op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED, "wave rollout in progress"), nil
		}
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
