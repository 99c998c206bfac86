// Package controller connects the Kubernetes API to the packages translate, ingress, provision and controlplane.
//
// The replica that holds the Lease runs a term, which starts with empty caches and keeps nothing
// afterwards. One loop translates, one goroutine per Gateway provisions, and one loop writes
// statuses, so that no write to the API delays a config. The other replicas forward connections to
// the leader.
package controller

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	coordinationv1 "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/provision"
)

// requestTimeout applies to API requests, except those of informers and for the Lease.
const requestTimeout = 15 * time.Second

// Options configure a Controller. All fields are required.
type Options struct {
	Kubernetes *rest.Config
	Lease      types.NamespacedName
	Name       string // the pod's name
	Advertise  string // IP:PORT at which other replicas reach this one
	Control    string // HOST:PORT at which nodes reach any replica
	Defaults   *provision.Parameters
	Ingress    *ingress.Config // nil to serve no Ingress objects
	Dir        string          // for temporary files
	Version    string
	Metrics    prometheus.Registerer
	Logger     *slog.Logger
}

// Controller is one replica.
type Controller struct {
	options   Options
	lock      *resourcelock.LeaseLock
	api       rest.Interface // for requests by path
	forwarder *forwarder
	ready     atomic.Bool

	leads        prometheus.Gauge
	translations prometheus.Histogram
	writes       *prometheus.CounterVec
}

// New returns a Controller. It does not connect.
func New(o Options) (*Controller, error) {
	o.Kubernetes = rest.CopyConfig(o.Kubernetes)
	o.Kubernetes.QPS = -1 // concurrency is bounded instead, and the API server has its own flow control
	leaseConfig := rest.CopyConfig(o.Kubernetes)
	leaseConfig.Timeout = leaseTimeout
	leases, err := coordinationv1.NewForConfig(leaseConfig)
	if err != nil {
		return nil, err
	}
	c := &Controller{
		options: o, api: leases.RESTClient(), forwarder: newForwarder(),
		lock: &resourcelock.LeaseLock{
			LeaseMeta: metav1.ObjectMeta{Namespace: o.Lease.Namespace, Name: o.Lease.Name}, Client: leases,
			LockConfig: resourcelock.ResourceLockConfig{Identity: o.Name + "_" + o.Advertise},
		},
		leads: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "pyserve_gateway_leads", Help: "1 if this replica is the leader and has read all objects, otherwise 0.",
		}),
		translations: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pyserve_gateway_translation_seconds", Help: "Time to translate all objects to configs.",
		}),
		writes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pyserve_gateway_writes_total", Help: "Writes to the Kubernetes API, by kind and result: ok, conflict or error.",
		}, []string{"kind", "result"}),
	}
	return c, errors.Join(o.Metrics.Register(c.leads), o.Metrics.Register(c.translations), o.Metrics.Register(c.writes))
}

// signal wakes one goroutine. Signals are coalesced.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// wait waits for a signal or, if retry is positive, for that long. It returns false if ctx is done.
func (s signal) wait(ctx context.Context, retry time.Duration) bool {
	var timeout <-chan time.Time
	if retry > 0 {
		timeout = time.After(retry)
	}
	select {
	case <-s:
	case <-timeout:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
