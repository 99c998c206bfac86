package upstream

import (
	"time"

	"github.com/pyserve/pyserve/node/upstream/outlier"
)

// outliers is a pool's outlier detection state.
type outliers struct {
	detector     *outlier.Detector
	records      map[*Backend]*outlier.Record
	panicPercent uint32
	onEjection   func(*Backend)
}

// DetectOutliers makes the pool skip backends ejected by d, unless fewer than panicPercent of the pool's members
// would remain. d must already contain the backends that p.Endpoints yields, keyed by Identity; call
// DetectOutliers again when those backends change. onEjection is called on the goroutine of the request that
// caused an ejection, and must not block.
func (p *Pool) DetectOutliers(d *outlier.Detector, panicPercent uint32, onEjection func(*Backend)) {
	g := &outliers{
		detector: d, records: make(map[*Backend]*outlier.Record, len(p.members)),
		panicPercent: panicPercent, onEjection: onEjection,
	}
	for b := range p.Endpoints {
		if r := d.Record(b.Identity()); r != nil {
			g.records[b] = r
		}
	}
	p.outliers.Store(g)
	p.rebuild()
}

// Observe records the outcome of a request to a member.
func (p *Pool) Observe(b *Backend, o outlier.Outcome) {
	if o == outlier.Success && p.eligible.Load().failOpen && !b.acceptsTraffic() {
		b.reportServed()
	}
	g := p.outliers.Load()
	if g == nil {
		return
	}
	if r := g.records[b]; r != nil && g.detector.Observe(r, o, time.Now) {
		p.rebuild()
		g.onEjection(b)
	}
}

// Refresh applies the detector's current ejections.
func (p *Pool) Refresh() { p.rebuild() }

// Ejection returns a member's current ejection, if any.
func (p *Pool) Ejection(b *Backend) (e outlier.Ejection, ok bool) {
	g := p.outliers.Load()
	if g == nil {
		return p.unresponsiveEjection(b)
	}
	if r := g.records[b]; r != nil {
		return g.detector.Ejection(r)
	}
	return outlier.Ejection{}, false
}

// ejectedMembers returns the ejected members, including those of weight 0. It returns nil if too few backends
// would remain.
func (p *Pool) ejectedMembers(all []candidate, failOpen bool) map[*Backend]bool {
	g := p.outliers.Load()
	if g == nil {
		return nil
	}
	ejected := make(map[*Backend]bool)
	total, left := 0, 0
	for _, m := range all {
		_, isEjected := p.Ejection(m.Backend)
		if isEjected {
			ejected[m.Backend] = true
		}
		if m.inRotation {
			total++
			if (failOpen || m.healthy) && !isEjected {
				left++
			}
		}
	}
	if left == 0 || uint64(left)*100 < uint64(total)*uint64(g.panicPercent) {
		return nil
	}
	return ejected
}
