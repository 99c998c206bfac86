//go:build linux

// Package kubelet stands in for the kubelet and the container runtime. It runs each pod as a process with its own network
// namespace, root directory and user.
//
// A pod has one container. Resource limits and seccomp profiles are not enforced, and pods share the lab's PID
// namespace. To save time, a container that is not ready is probed more often than its probes specify.
package kubelet

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	listers "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/pyserve/pyserve/control/gateway/lab/layout"
)

// NodeName is the name of the lab's only Node.
const NodeName = "lab"

const port = 10250

var capacity = corev1.ResourceList{
	corev1.ResourceCPU: resource.MustParse("1000"), corev1.ResourceMemory: resource.MustParse("1Ti"),
	corev1.ResourceEphemeralStorage: resource.MustParse("1Ti"), corev1.ResourcePods: resource.MustParse("500"),
}

// Image stands in for a container image.
type Image struct {
	Programs []string // found in PATH and mounted in /usr/bin; the first is the entrypoint
	User     int64    // also the group; owns /data
	Dynamic  bool     // the programs need the machine's dynamic loader and libraries
}

// Config configures a kubelet.
type Config struct {
	Client      kubernetes.Interface
	Informers   informers.SharedInformerFactory // started by the caller
	Images      map[string]Image                // by the last element of the repository
	Dir         string                          // holds volumes and root directories
	LogDir      string
	Certificate tls.Certificate // for connections from the API server
	APIServer   string          // the address of the Service "kubernetes"
}

// Kubelet runs the pods that are bound to its Node. It has no Stop method, since the lab's PID namespace ends with it.
type Kubelet struct {
	Config
	secrets    listers.SecretLister
	configMaps listers.ConfigMapLister
	services   listers.ServiceLister

	mu     sync.Mutex // guards the fields below
	pods   map[types.UID]*worker
	lastIP netip.Addr
}

// New registers the Node and the informers' event handlers.
func New(ctx context.Context, config Config) (*Kubelet, error) {
	core := config.Informers.Core().V1()
	k := &Kubelet{
		Config: config, secrets: core.Secrets().Lister(), configMaps: core.ConfigMaps().Lister(), services: core.Services().Lister(),
		pods: map[types.UID]*worker{}, lastIP: netip.MustParsePrefix(layout.PodCIDR).Addr(),
	}
	core.Pods().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: k.updatePod, UpdateFunc: func(_, pod any) { k.updatePod(pod) }, DeleteFunc: k.removePod,
	})
	refresh := cache.ResourceEventHandlerFuncs{UpdateFunc: func(_, object any) { k.refreshVolumes(object.(metav1.Object)) }}
	core.Secrets().Informer().AddEventHandler(refresh)
	core.ConfigMaps().Informer().AddEventHandler(refresh)

	_, err := k.Client.CoreV1().Nodes().Create(ctx, &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: NodeName, Labels: map[string]string{
			corev1.LabelHostname: NodeName, corev1.LabelOSStable: "linux", corev1.LabelTopologyZone: "lab-a",
		}},
		Status: corev1.NodeStatus{
			Capacity: capacity, Allocatable: capacity,
			Addresses:       []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: layout.NodeIP}},
			Conditions:      []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}},
			DaemonEndpoints: corev1.NodeDaemonEndpoints{KubeletEndpoint: corev1.DaemonEndpoint{Port: port}},
		},
	}, metav1.CreateOptions{})
	return k, err
}

// Serve serves logs and port forwarding to the API server.
func (k *Kubelet) Serve() error {
	mux := http.NewServeMux()
	mux.Handle("/containerLogs/{namespace}/{pod}/{container}", k.podHandler((*worker).serveLogs))
	mux.Handle("/portForward/{namespace}/{pod}", k.podHandler((*worker).servePortForward))
	server := &http.Server{
		Addr: fmt.Sprintf("%s:%d", layout.NodeIP, port), Handler: mux,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{k.Certificate}},
	}
	return server.ListenAndServeTLS("", "")
}

func (k *Kubelet) podHandler(serve func(*worker, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	return func(response http.ResponseWriter, r *http.Request) {
		for _, w := range k.workersIn(r.PathValue("namespace")) {
			if w.pod.Name == r.PathValue("pod") {
				serve(w, response, r)
				return
			}
		}
		http.NotFound(response, r)
	}
}

func (k *Kubelet) workersIn(namespace string) (workers []*worker) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, w := range k.pods {
		if w.pod.Namespace == namespace {
			workers = append(workers, w)
		}
	}
	return workers
}

func (k *Kubelet) updatePod(object any) {
	pod := object.(*corev1.Pod)
	if pod.Spec.NodeName != NodeName {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	w := k.pods[pod.UID]
	if w == nil {
		k.lastIP = k.lastIP.Next()
		w = newWorker(k, pod, k.lastIP.String())
		k.pods[pod.UID] = w
		go w.run()
	}
	if grace := pod.DeletionGracePeriodSeconds; grace != nil {
		w.terminate(*grace)
	}
}

func (k *Kubelet) removePod(object any) {
	if tombstone, ok := object.(cache.DeletedFinalStateUnknown); ok {
		object = tombstone.Obj
	}
	uid := object.(*corev1.Pod).UID
	k.mu.Lock()
	defer k.mu.Unlock()
	if w := k.pods[uid]; w != nil {
		w.terminate(0)
		delete(k.pods, uid)
	}
}

func (k *Kubelet) refreshVolumes(changed metav1.Object) {
	for _, w := range k.workersIn(changed.GetNamespace()) {
		notify(w.volumesChanged)
	}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
