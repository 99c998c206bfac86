package controller

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

const (
	concurrentReads = 32
	// readTimeout is short, because all configs wait for the request.
	readTimeout = 5 * time.Second
	// maxReadFailures is the number of internal server errors after which an object counts as unreadable.
	maxReadFailures = 3
)

// isReadOnDemand reports whether the caches hold only the metadata of a kind.
func isReadOnDemand(kind string) bool { return kind == "Secret" || kind == "ConfigMap" }

// stubOf returns an object without content for the metadata of a Secret or ConfigMap.
func stubOf(m *metav1.PartialObjectMetadata) client.Object {
	trim(&m.ObjectMeta)
	if m.Kind == "Secret" {
		return &corev1.Secret{ObjectMeta: m.ObjectMeta}
	}
	return &corev1.ConfigMap{ObjectMeta: m.ObjectMeta}
}

// trim removes the metadata that may be large. An annotation of kubectl repeats the whole content.
func trim(m *metav1.ObjectMeta) { m.Annotations, m.ManagedFields = nil, nil }

// contents holds the Secrets and ConfigMaps that the translation uses. It is not safe for concurrent use.
type contents struct {
	caches caches
	read   reader
	loaded map[reference]content
	// failures counts the errors since an object was last read, except those of an unavailable API server.
	failures map[reference]int
}

// reader reads an object from the API server.
type reader func(context.Context, client.ObjectKey, client.Object, ...client.GetOption) error

// content is the result of reading an object.
type content struct {
	object client.Object // nil if it did not exist
	// seen is the resource version that was cached before the request. The object may be newer.
	seen string
}

func (c content) isCurrent(stub client.Object) bool {
	version := stub.GetResourceVersion()
	return c.seen == version || c.object != nil && c.object.GetResourceVersion() == version
}

// lookup returns an object, or nil if it does not exist. known is false if it exists, but has not
// been loaded. An outdated object is known.
func (c *contents) lookup(r reference) (object client.Object, known bool) {
	cached := c.caches.lookup(r.kind, r.namespace, r.name)
	if cached == nil || !isReadOnDemand(r.kind) {
		return cached, true
	}
	loaded, known := c.loaded[r]
	return loaded.object, known && (loaded.object != nil || loaded.isCurrent(cached))
}

// isUnreadable reports whether reads of an object fail persistently.
func (c *contents) isUnreadable(r reference) bool { return c.failures[r] >= maxReadFailures }

// outdated returns the unreadable objects, and the loaded objects that have changed.
func (c *contents) outdated() (all []reference) {
	for r := range c.failures {
		if c.isUnreadable(r) {
			all = append(all, r)
		}
	}
	for r, loaded := range c.loaded {
		stub := c.caches.lookup(r.kind, r.namespace, r.name)
		if stub != nil && !loaded.isCurrent(stub) && !c.isUnreadable(r) {
			all = append(all, r)
		}
	}
	return all
}

// load reads objects from the API server. It returns the first error, and keeps those that it has read.
func (c *contents) load(ctx context.Context, references []reference) error {
	var mu sync.Mutex // guards c.loaded and c.failures
	var group errgroup.Group
	group.SetLimit(concurrentReads)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, r := range references {
		stub := c.caches.lookup(r.kind, r.namespace, r.name)
		if stub == nil {
			continue
		}
		group.Go(func() error {
			object, err := c.readOne(ctx, stub)
			if errors.Is(err, context.DeadlineExceeded) {
				defer cancel() // the others would each wait as long
			}

			mu.Lock()
			defer mu.Unlock()
			switch {
			case apierrors.IsForbidden(err):
				c.failures[r] = maxReadFailures
			case apierrors.IsInternalError(err):
				c.failures[r]++
			}
			if err != nil {
				return fmt.Errorf("read %s %s/%s: %w", r.kind, r.namespace, r.name, err)
			}
			delete(c.failures, r)
			c.loaded[r] = content{object, stub.GetResourceVersion()}
			return nil
		})
	}
	return group.Wait()
}

// readOne returns the current version of an object, or nil if it has been deleted.
func (c *contents) readOne(ctx context.Context, stub client.Object) (client.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	object := newObject(stub)
	// With a version, the API server responds from its cache, with that version or a newer one.
	notOlder := &client.GetOptions{Raw: &metav1.GetOptions{ResourceVersion: stub.GetResourceVersion()}}
	if err := c.read(ctx, client.ObjectKeyFromObject(stub), object, notOlder); err != nil {
		return nil, client.IgnoreNotFound(err)
	}
	strip(object)
	return object, nil
}
