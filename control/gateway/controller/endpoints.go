package controller

import (
	"context"
	"sync"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery/kubernetes"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// endpointSource implements discovery.EndpointSource on the EndpointSlice cache.
type endpointSource struct {
	caches caches

	mu      sync.Mutex
	watches map[types.NamespacedName]map[signal]bool // by Service
}

func newEndpointSource(c caches) *endpointSource {
	return &endpointSource{caches: c, watches: make(map[types.NamespacedName]map[signal]bool)}
}

func (s *endpointSource) Watch(ctx context.Context, backend *resourcev1.Backend, update func([]model.Endpoint, error)) {
	b, changed := backend.GetKubernetes(), newSignal()
	service := types.NamespacedName{Namespace: b.GetNamespace(), Name: b.GetName()}
	s.mu.Lock()
	if s.watches[service] == nil {
		s.watches[service] = make(map[signal]bool)
	}
	s.watches[service][changed] = true
	s.mu.Unlock()

	for changed.send(); changed.wait(ctx, 0); {
		update(endpointsOf(listGroup[*discoveryv1.EndpointSlice](s.caches, service.Namespace, service.Name), b.GetPort()), nil)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if delete(s.watches[service], changed); len(s.watches[service]) == 0 {
		delete(s.watches, service)
	}
}

// notify wakes the watches of a slice's Service.
func (s *endpointSource) notify(slice *discoveryv1.EndpointSlice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for changed := range s.watches[types.NamespacedName{Namespace: slice.Namespace, Name: slice.Labels[discoveryv1.LabelServiceName]}] {
		changed.send()
	}
}

// endpointsOf returns the endpoints of a Service's port. The name of an unnamed port is "".
func endpointsOf(slices []*discoveryv1.EndpointSlice, portName string) []model.Endpoint {
	converted := make(map[string]*kubernetes.Slice, len(slices))
	for _, slice := range slices {
		c := &kubernetes.Slice{AddressType: string(slice.AddressType)}
		for _, p := range slice.Ports {
			if ptr.Deref(p.Name, "") == portName {
				c.Ports = []kubernetes.Port{{Protocol: string(ptr.Deref(p.Protocol, "")), Port: uint16(ptr.Deref(p.Port, 0))}}
			}
		}
		for _, e := range slice.Endpoints {
			c.Endpoints = append(c.Endpoints, kubernetes.Endpoint{Addresses: e.Addresses, Conditions: kubernetes.Conditions(e.Conditions)})
		}
		converted[slice.Name] = c
	}
	endpoints, _ := kubernetes.Merge(converted, "", nil) // an error only says why there are none
	return endpoints
}
