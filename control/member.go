package control

// Member is a node or control as gossip sees it.
type Member struct {
	Name    string
	Address string
	// State is alive, suspect, dead or left.
	State string
	// Endpoint is a control's host:port for nodes, operators and other controls. "": not announced.
	Endpoint string
}

// GossipStates returns the state of each member by name. members may be nil.
func GossipStates(members func() []Member) map[string]string {
	states := map[string]string{}
	if members != nil {
		for _, m := range members() {
			states[m.Name] = m.State
		}
	}
	return states
}
