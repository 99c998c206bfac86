package upstream

import (
	"time"

	"github.com/pyserve/pyserve/node/upstream/outlier"
)

// outliers is the outlier detection of a pool.
type outliers struct {
	detector     *outlier.Detector
	records      map[*Backend]*outlier.Record
	panicPercent uint32
	onEjection   func(*Backend)
}

// DetectOutliers makes the pool skip the backends that d ejects, unless less than panicPercent of its members would be left. d
// must already contain the members, by their Identity. onEjection is called after a request has caused an ejection, on the
// goroutine of that request, and must not block.
func (p *Pool) DetectOutliers(d *outlier.Detector, panicPercent uint32, onEjection func(*Backend)) {
	g := &outliers{detector: d, records: make(map[*Backend]*outlier.Record, len(p.members)), panicPercent: panicPercent, onEjection: onEjection}
	for _, m := range p.members {
		if r := d.Record(m.Backend.Identity()); r != nil {
			g.records[m.Backend] = r
		}
	}
	p.outliers.Store(g)
	p.rebuild()
}

// Observe records how a request to a member has ended.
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

// Refresh applies the current ejections of the detector.
func (p *Pool) Refresh() { p.rebuild() }

// Ejection returns the current ejection of a member.
func (p *Pool) Ejection(b *Backend) (e outlier.Ejection, stands bool) {
	g := p.outliers.Load()
	if g == nil {
		return p.unresponsiveEjection(b)
	}
	if r := g.records[b]; r != nil {
		return g.detector.Ejection(r)
	}
	return outlier.Ejection{}, false
}

// ejectedMembers returns the ejected members, including those of weight 0. It returns nil if ejections are ignored because too
// few backends would be left. failOpen: the pool fails open.
func (p *Pool) ejectedMembers(failOpen bool) map[*Backend]bool {
	g := p.outliers.Load()
	if g == nil {
		return nil
	}
	ejected := make(map[*Backend]bool)
	total, left := 0, 0
	for _, m := range p.members {
		_, stands := p.Ejection(m.Backend)
		if stands {
			ejected[m.Backend] = true
		}
		if m.inRotation() {
			total++
			if (failOpen || m.Backend.acceptsTraffic()) && !stands {
				left++
			}
		}
	}
	if left == 0 || uint64(left)*100 < uint64(total)*uint64(g.panicPercent) {
		return nil
	}
	return ejected
}
