// Package kubernetes watches the EndpointSlices of Kubernetes Services.
package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery/httpapi"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	pageSize        = 100 // slices, each of up to 1,000 endpoints
	responseTimeout = 15 * time.Second
	// A watch lasts between one and two times watchTime, so that watches do not all restart at once.
	watchTime = 2 * time.Minute
	// watchInterval is the minimum interval between watch requests.
	watchInterval = time.Second
)

// Source implements discovery.Source.
type Source struct{ api *httpapi.Client }

// New returns a source for a kubeconfig file, or for [InCluster]. It does not connect.
func New(kubeconfig string) (*Source, error) {
	var s Source
	var err error
	if kubeconfig == InCluster {
		s.api, err = inCluster(serviceAccountDir, os.Getenv)
	} else {
		s.api, err = fromKubeconfig(kubeconfig)
	}
	if err != nil {
		return nil, err
	}
	return &s, nil
}

// Watch reports the backend's endpoints until ctx is done.
func (s *Source) Watch(ctx context.Context, b *resourcev1.Backend, update func([]model.Endpoint, error)) {
	defer s.api.CloseIdle()
	w := &watcher{api: s.api, service: b.GetKubernetes(), update: update}
	httpapi.Retry(ctx, func(succeeded func()) error {
		err := w.run(ctx, succeeded)
		if status, ok := errors.AsType[*httpapi.StatusError](err); ok && status.Code == http.StatusGone {
			return nil // the resource version or the page token has expired; list again
		}
		return err
	}, func(err error) { update(nil, fmt.Errorf("watch Kubernetes: %w", withStatusMessage(err))) })
}

// watcher mirrors the EndpointSlices of one Kubernetes Service.
type watcher struct {
	api     *httpapi.Client
	service *resourcev1.KubernetesService
	update  func([]model.Endpoint, error)

	slices   map[string]*slice // by name
	version  string
	portName *string // cached name of the Service port with the configured number
}

// run lists the EndpointSlices and watches them for changes until an error occurs.
func (w *watcher) run(ctx context.Context, succeeded func()) error {
	if err := w.list(ctx); err != nil {
		return err
	}
	if err := w.publish(ctx); err != nil {
		return err
	}
	for {
		started := time.Now()
		if err := w.follow(ctx, succeeded); err != nil {
			return err
		}
		if err := httpapi.Pause(ctx, watchInterval-time.Since(started)); err != nil {
			return err
		}
	}
}

func (w *watcher) slicesRequest() (path string, query url.Values) {
	return "/apis/discovery.k8s.io/v1/namespaces/" + w.service.GetNamespace() + "/endpointslices",
		url.Values{"labelSelector": {"kubernetes.io/service-name=" + w.service.GetName()}}
}

func (w *watcher) get(ctx context.Context, path string, query url.Values, into any) error {
	ctx, cancel := context.WithTimeoutCause(ctx, responseTimeout, fmt.Errorf("no response within %v", responseTimeout))
	defer cancel()
	response, err := w.api.Get(ctx, path, query)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := json.NewDecoder(io.LimitReader(response.Body, httpapi.MaxResponseBytes)).Decode(into); err != nil {
		return fmt.Errorf("invalid response: %w", err)
	}
	return nil
}

func (w *watcher) list(ctx context.Context) error {
	w.slices, w.portName = make(map[string]*slice), nil
	path, query := w.slicesRequest()
	query.Set("limit", strconv.Itoa(pageSize))
	for {
		var page struct {
			Metadata metadata
			Items    []slice
		}
		if err := w.get(ctx, path, query, &page); err != nil {
			return err
		}
		if w.version = page.Metadata.ResourceVersion; w.version == "" {
			return errors.New("response has no resourceVersion: is this the API server?")
		}
		for _, s := range page.Items {
			w.slices[s.Metadata.Name] = &s
		}
		if page.Metadata.Continue == "" {
			return nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}

// follow applies changes until the server ends the watch.
func (w *watcher) follow(ctx context.Context, succeeded func()) error {
	duration := watchTime + rand.N(watchTime)
	ctx, cancel := context.WithTimeoutCause(ctx, duration+responseTimeout, errors.New("server stopped responding"))
	defer cancel()
	path, query := w.slicesRequest()
	query.Set("watch", "true")
	query.Set("allowWatchBookmarks", "true")
	query.Set("resourceVersion", w.version)
	query.Set("timeoutSeconds", strconv.Itoa(int(duration.Seconds())))
	response, err := w.api.Get(ctx, path, query)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body := &io.LimitedReader{R: response.Body}
	for events := json.NewDecoder(body); ; succeeded() {
		var event struct {
			Type   string
			Object struct {
				slice
				Code    int // set if the object is a Status
				Message string
			}
		}
		body.N = httpapi.MaxResponseBytes
		if err := events.Decode(&event); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		changed := &event.Object.slice
		w.version = changed.Metadata.ResourceVersion
		switch event.Type {
		case "ADDED", "MODIFIED":
			w.slices[changed.Metadata.Name] = changed
		case "DELETED":
			delete(w.slices, changed.Metadata.Name)
		case "BOOKMARK":
			continue
		case "ERROR":
			return &httpapi.StatusError{Code: event.Object.Code, Body: event.Object.Message}
		default:
			return fmt.Errorf("unknown event type %.40q", event.Type)
		}
		if err := w.publish(ctx); err != nil {
			return err
		}
	}
}

// publish reports the current endpoints.
func (w *watcher) publish(ctx context.Context) error {
	// EndpointSlices contain only target ports. A numeric port in the config may instead refer to the Service
	// port, as in an Ingress.
	if number, err := strconv.Atoi(w.service.GetPort()); err == nil && w.someSliceLacksPort() {
		if err := w.lookUpPortName(ctx, number); err != nil {
			return fmt.Errorf("pods have no port %d, and the Service lookup failed: %v", number, withStatusMessage(err))
		}
	}
	endpoints, err := endpointsOf(w.slices, w.service.GetPort(), w.portName)
	if err == nil {
		w.update(endpoints, nil)
	}
	return err
}

func (w *watcher) someSliceLacksPort() bool {
	for _, s := range w.slices {
		if len(s.Endpoints) > 0 && s.selectPort(w.service.GetPort()) == 0 {
			return true
		}
	}
	return false
}

func (w *watcher) lookUpPortName(ctx context.Context, number int) error {
	if w.portName != nil {
		return nil
	}
	var service struct{ Spec struct{ Ports []port } }
	path := "/api/v1/namespaces/" + w.service.GetNamespace() + "/services/" + w.service.GetName()
	if err := w.get(ctx, path, nil, &service); err != nil {
		return err
	}
	for _, p := range service.Spec.Ports {
		if p.isTCP() && int(p.Port) == number {
			w.portName = &p.Name
		}
	}
	return nil
}

// withStatusMessage replaces the body of an HTTP status error with its message, if the body is a Kubernetes
// Status object.
func withStatusMessage(err error) error {
	var body struct{ Message string }
	status, ok := errors.AsType[*httpapi.StatusError](err)
	if !ok || json.Unmarshal([]byte(status.Body), &body) != nil || body.Message == "" {
		return err
	}
	return fmt.Errorf("%d %s: %s", status.Code, http.StatusText(status.Code), body.Message)
}
