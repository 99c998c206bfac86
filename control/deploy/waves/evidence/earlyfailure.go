package evidence

// earlyCounts is what was counted for a route since the first update of a node, without waiting for complete observations. It shows within two seconds that
// a route does not work at all with the new revision. A bet would need several more.
type earlyCounts struct {
	looks int
	// failing is the number of looks in which updated nodes had bad requests.
	failing [measures]int
	// updated, others, usual and expected are as in route.
	updated, others, usual, expected tally
}

const (
	// missingRequests is how many good requests must be missing for an outright failure: clients are few in a small cluster, and have pauses.
	missingRequests = 8
	// outrightLooks is in how many looks the requests must fail, so that no verdict depends on the moment in which a node switches to the revision.
	outrightLooks = 2
	// leftovers is the share of the expected requests that may be as before: those that began with the old revision.
	leftovers = 0.1
)

func (s *earlyCounts) add(l *observation, others *history) {
	s.looks++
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

// additional returns how many more requests of the updated nodes were bad than those of the others let expect.
func (s *earlyCounts) additional(m Metric) float64 { return s.updated.bad[m] - s.expected.bad[m] }

// lasts reports whether the updated nodes have had bad requests most of the time, as a revision causes them. A scanner begins and ends at any time, and on a
// route with few clients, its requests can be the only ones for a while.
func (s *earlyCounts) lasts(m Metric) bool {
	return s.failing[m] >= outrightLooks && 2*s.failing[m] >= s.looks
}

// failsOutright reports whether hardly a request has worked since the update, though requests worked on the same nodes before and work on the others. The bad
// ones must have replaced the good ones: a client with many bad requests takes no good ones away, and a pause of the good ones brings no additional bad ones.
func (s *earlyCounts) failsOutright(m Metric) bool {
	expected := s.expected.served()
	return s.lasts(m) && expected >= missingRequests && s.updated.served() <= leftovers*expected &&
		s.additional(m) >= expected/2 && s.updated.rate(m) > 1-leftovers && s.usual.rate(m) < 0.5
}

// outright returns the route with the most requests of those that fail outright; nil: there is none.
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
