package waves

import "time"

// sampleSchedule decides when to sample the nodes: once per interval, and immediately after a wave starts
// serving the revision, because requests between an update and the next sample are lost. Only one sample runs
// at a time.
type sampleSchedule struct {
	interval time.Duration
	next     time.Time
	running  bool
}

// expedite makes the next sample due. A running sample predates the update, so the next one follows it
// without delay.
func (s *sampleSchedule) expedite() { s.next = time.Time{} }

// due returns the channel that signals the next sample, or nil while one is running.
func (s *sampleSchedule) due() <-chan time.Time {
	if s.running {
		return nil
	}
	return time.After(time.Until(s.next))
}

func (s *sampleSchedule) begin() { s.running, s.next = true, time.Now().Add(s.interval) }

func (s *sampleSchedule) end() { s.running = false }
