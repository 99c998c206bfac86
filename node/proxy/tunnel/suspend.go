package tunnel

import "time"

// State is what another process must know to continue a tunnel. It is sent between versions of the program, so fields can be
// added, but not changed.
type State struct {
	Idle      time.Duration  `json:"idle"`  // the idle timeout; negative: none
	Quiet     time.Duration  `json:"quiet"` // the time since the last transfer
	ToBackend DirectionState `json:"to_backend"`
	ToClient  DirectionState `json:"to_client"`
}

// DirectionState is the part of State for one direction.
type DirectionState struct {
	Pending []byte     `json:"pending,omitempty"` // was read and not yet written
	Ended   bool       `json:"ended,omitempty"`   // the source has ended, and the destination knows
	Frame   FrameState `json:"frame"`
}

// FrameState is the position within a WebSocket frame.
type FrameState struct {
	Stage  uint8  `json:"stage,omitempty"`
	First  byte   `json:"first,omitempty"`
	Left   uint64 `json:"left,omitempty"`
	Length uint64 `json:"length,omitempty"`
}

func (f *frameTracker) state() FrameState {
	return FrameState{Stage: uint8(f.stage), First: f.first, Left: f.left, Length: f.length}
}

func (f *frameTracker) restore(s FrameState) {
	f.stage, f.first, f.left, f.length = stage(s.Stage), s.First, s.Left, s.Length
}

// Suspended is a tunnel that transfers nothing, so that another process can continue it. Neither side notices: the kernel keeps
// the connections open and stores what arrives.
type Suspended struct {
	Owner     any
	WebSocket bool
	Totals    Totals
	State     State
	// Client and Backend are the descriptors of the sockets. They are valid until Resume or Release.
	Client, Backend int

	live interface {
		resume()
		release()
	}
}

// Resume continues the tunnel in this process.
func (s Suspended) Resume() { s.live.resume() }

// Release ends the tunnel in this process with ErrPassedOn, after another process has received it. Its connections stay open.
func (s Suspended) Release() { s.live.release() }

// PassOn offers all later tunnels to another process before they start. successor must send the descriptors before it returns, and
// returns false if the tunnel has to start here. Tunnels with TLS always start here. Nil: no more tunnels are passed on.
func (s *Set) PassOn(successor func(Suspended) bool) {
	s.starts.Lock()
	defer s.starts.Unlock()
	s.successor = successor
}
