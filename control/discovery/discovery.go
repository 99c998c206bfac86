// Package discovery watches the sources that supply a backend's endpoints, such as Consul and Kubernetes. It
// keeps the last list while a source is unreachable, and for a grace period if a source suddenly reports no
// endpoints.
//
// Standalone nodes also use the package, so it does not depend on a control node. Package catalog stores the
// lists and delivers them to the nodes of a cluster.
package discovery

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// EndpointSource supplies the endpoints of one kind of backend.
type EndpointSource interface {
	// Watch blocks until ctx is done, retrying after errors. It calls update with each full list, in any
	// order, or with an error while the source is unreachable. The first success after an error must call
	// update even if the list is unchanged. update neither blocks nor retains the slice. In place of an empty
	// list, it may pass [ErrNoneReady] or an [EmptyError]. An instance that exists but is not ready is
	// listed as [model.EndpointPending].
	Watch(ctx context.Context, backend *resourcev1.Backend, update func([]model.Endpoint, error))
}

// ErrNoneReady means that the source lists instances, but none may receive requests. Unlike an empty list, this
// cannot result from lost data, so the endpoints are removed without a grace period.
var ErrNoneReady = errors.New("no instance is ready")

// EmptyError stands for an empty list whose cause should be reported.
type EmptyError string

func (e EmptyError) Error() string { return string(e) }

// Address returns host:port, or false if an instance's host or port is invalid.
func Address(host string, port uint16) (string, bool) {
	address := net.JoinHostPort(host, strconv.Itoa(int(port)))
	_, err := endpointlist.ParseAddress(address)
	_, notIP := netip.ParseAddr(host) // ParseAddress rejects 0.0.0.0, which reaches a local server
	return address, err == nil || notIP == nil && port != 0
}

// Sources holds the configured sources; unconfigured sources are nil.
type Sources struct {
	Consul, Kubernetes EndpointSource
}

// For returns the source of a Consul or Kubernetes backend, or an error that names the missing flag.
func (s Sources) For(b *resourcev1.Backend) (EndpointSource, error) {
	source, flag := s.Consul, "--consul"
	if b.GetKubernetes() != nil {
		source, flag = s.Kubernetes, "--kubernetes"
	}
	if source == nil {
		return nil, errors.New("requires " + flag)
	}
	return source, nil
}
