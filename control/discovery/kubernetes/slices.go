package kubernetes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery"
)

type metadata struct{ Name, ResourceVersion, Continue string }

// Slice is a discovery.k8s.io/v1 EndpointSlice.
type Slice struct {
	Metadata    metadata
	AddressType string
	Ports       []Port
	Endpoints   []Endpoint
}

// Endpoint is an entry of a Slice.
type Endpoint struct {
	Addresses  []string
	Conditions Conditions
}

// Port is an EndpointSlice or Service port.
type Port struct {
	Name, Protocol string
	Port           uint16
}

func (p Port) isTCP() bool { return p.Port != 0 && (p.Protocol == "" || p.Protocol == "TCP") }

// Conditions are an Endpoint's conditions; nil means unknown.
type Conditions struct{ Ready, Serving, Terminating *bool }

// state returns the endpoint's state. A pod that is not ready is pending, so that it keeps its tunnels.
func (c Conditions) state() model.EndpointState {
	terminating := c.Terminating != nil && *c.Terminating
	usable := c.Ready
	if terminating && c.Serving != nil {
		usable = c.Serving
	}

	switch {
	case usable != nil && !*usable:
		return model.EndpointPending
	case terminating:
		return model.EndpointTerminating
	}
	return model.EndpointActive
}

// selectPort returns the port that matches want, or zero. want is a name, a number, or "" for the only port.
func (s *Slice) selectPort(want string) uint16 {
	tcp := slices.DeleteFunc(slices.Clone(s.Ports), func(p Port) bool { return !p.isTCP() })
	if want == "" && len(tcp) == 1 {
		return tcp[0].Port
	}
	number, _ := strconv.ParseUint(want, 10, 16) // zero for a name
	if len(s.Ports) == 0 {
		return uint16(number) // a headless Service need not declare ports
	}
	for _, p := range tcp {
		if want != "" && p.Name == want || uint64(p.Port) == number {
			return p.Port
		}
	}
	return 0
}

// Merge merges a Service's EndpointSlices. portName, if set, is the fallback for slices with no
// port matching want. Merge returns an error if there are endpoints but no slice has the port, or
// no address is valid.
func Merge(all map[string]*Slice, want string, portName *string) ([]model.Endpoint, error) {
	// A dual-stack Service lists every pod once per family.
	v4, err4 := familyEndpoints(all, "IPv4", want, portName)
	if !model.AllPending(v4) {
		return v4, nil
	}
	v6, err6 := familyEndpoints(all, "IPv6", want, portName)
	if len(v4)+len(v6) > 0 {
		return append(v4, v6...), nil
	}
	return nil, cmp.Or(err4, err6)
}

func familyEndpoints(all map[string]*Slice, family, want string, portName *string) ([]model.Endpoint, error) {
	var endpoints []model.Endpoint
	offered := make(map[string]bool)
	populated, matched := false, false
	for _, s := range all {
		if s.AddressType != family || len(s.Endpoints) == 0 {
			continue
		}
		populated = true
		number := s.selectPort(want)
		if number == 0 && portName != nil {
			number = s.selectPort(*portName)
		}
		if number == 0 {
			for _, p := range s.Ports {
				offered[strings.TrimSpace(fmt.Sprintf("%s %d/%s", p.Name, p.Port, p.Protocol))] = true
			}
			continue
		}
		matched = true
		for _, e := range s.Endpoints {
			if len(e.Addresses) == 0 {
				continue
			}
			// An endpoint that moves between slices briefly appears in both. Only an endpoint's first address is
			// used, because Kubernetes defines no semantics for the others.
			if address, valid := discovery.Address(e.Addresses[0], number); valid {
				endpoints = append(endpoints, model.Endpoint{Address: address, State: e.Conditions.state()})
			}
		}
	}
	if populated && !matched {
		ports := slices.Sorted(maps.Keys(offered))
		if want == "" {
			return nil, fmt.Errorf("backend requires a port; available ports: %q", ports)
		}
		return nil, fmt.Errorf("no TCP port %q; available ports: %q", want, ports)
	}
	if populated && len(endpoints) == 0 {
		return nil, discovery.ErrNoneReady
	}
	return endpointlist.Normalize(endpoints), nil
}
