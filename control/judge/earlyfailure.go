package judge

// earlyCounts holds a route's counts since the first node was updated, including incomplete observations. It
// detects a completely broken route within two seconds; the sequential test would need several more.
type earlyCounts struct {
	samples int
	// failing is the number of samples in which updated nodes had failed requests, per metric.
	failing [measures]int
	// These tallies have the same meaning as the corresponding fields of route.
	updated, others, usual, expected tally
}

const (
	// missingRequests is the minimum shortfall in successful requests for a route to count as failing outright.
	// In a small cluster, a few idle clients can cause a smaller shortfall.
	missingRequests = 8
	// minFailingSamples is the minimum number of samples that must show failures, so that a brief error spike
	// while a node switches revisions cannot decide the verdict.
	minFailingSamples = 2
	// inFlightShare is the share of expected requests that may still succeed because they started on the old
	// revision.
	inFlightShare = 0.1
)

func (s *earlyCounts) add(l *observation, others *history) {
	s.samples++
	for m, bad := range l.updated.bad {
		if bad > 0 {
			s.failing[m]++
		}
	}
	s.updated.add(l.updated)
	s.others.add(l.others)
	s.usual.add(l.usual)
	if others != nil && others.volume > 0 {
		s.expected.addScaled(&l.others, l.volume/others.volume)
	}
}

// additional returns the number of failed requests on updated nodes in excess of the number predicted from the
// nodes on the old revision.
func (s *earlyCounts) additional(m Metric) float64 { return s.updated.bad[m] - s.expected.bad[m] }

// persists reports whether the updated nodes had failed requests in at least half of the samples, as they would
// with a broken revision. This rules out a scanner that is briefly the only client of a low-traffic route.
func (s *earlyCounts) persists(m Metric) bool {
	return s.failing[m] >= minFailingSamples && 2*s.failing[m] >= s.samples
}

// failsOutright reports whether nearly all requests have failed since the update, although they succeeded before
// and still succeed on the other nodes. The failures must have replaced successful requests: a misbehaving
// client does not reduce the number of successes, and a pause in traffic adds no failures.
func (s *earlyCounts) failsOutright(m Metric) bool {
	expected := s.expected.served()
	return s.persists(m) && expected >= missingRequests && s.updated.served() <= inFlightShare*expected &&
		s.additional(m) >= expected/2 && s.updated.rate(m) > 1-inFlightShare && s.usual.rate(m) < 0.5
}

// outright returns the busiest route on which nearly all requests have failed since the update, or nil.
func (c *Comparison) outright() (found *suspicion) {
	for name, r := range c.routes {
		for _, m := range []Metric{Errors, ClientErrors} {
			if name == allRequests || name == unrouted || !r.start.failsOutright(m) {
				continue
			}
			if found == nil || r.start.updated.requests > found.updated.requests {
				found = &suspicion{&route{updated: r.start.updated, others: r.start.others, usual: r.start.usual}, name, m}
			}
		}
	}
	return found
}
