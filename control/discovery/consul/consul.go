// Package consul uses blocking queries to watch the instances of Consul services.
package consul

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/discovery/httpapi"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// wait is the blocking query timeout. It is short because a hung server is detected only after the timeout
	// expires.
	wait = 30 * time.Second
	// responseTimeout is the extra time allowed beyond wait, for the response itself and for Consul's jitter of
	// up to wait/16.
	responseTimeout = 10 * time.Second
	// queryInterval is the minimum interval between queries. It coalesces rapid changes.
	queryInterval = 100 * time.Millisecond
	// maxBlocking limits the blocking queries over HTTP/1.1. By default an agent accepts 200 connections per client
	// address, which other programs and an upgrading process share. Further services are polled.
	maxBlocking = 64
	// A polled service is queried every pollInterval, or every pollSpacing per watched service if that is longer.
	pollInterval, pollSpacing = time.Second, 4 * time.Millisecond
)

// Options configure the connection to Consul. Only URL is required.
type Options struct {
	URL               string // HTTP API address; a bare HOST:PORT implies http
	TokenFile         string
	CAFile            string // if empty, the system roots are used
	CertFile, KeyFile string
	Datacenter        string // if empty, the agent's datacenter is used
}

// Client implements discovery.EndpointSource.
type Client struct {
	api                 *httpapi.Client
	datacenter          string
	blocking, immediate chan struct{} // semaphores for blocking and other queries
	watches             atomic.Int64
}

// New validates the options and returns a source. It does not connect.
func New(o Options) (*Client, error) {
	if !strings.Contains(o.URL, "://") {
		o.URL = "http://" + o.URL
	}
	switch {
	case cmp.Or(o.CAFile, o.CertFile) != "" && !strings.HasPrefix(o.URL, "https://"):
		return nil, errors.New("a CA file or client certificate requires an https:// URL")
	case o.KeyFile != "" && o.CertFile == "":
		return nil, errors.New("key file has no client certificate")
	}
	authorize := func(h http.Header) error {
		if o.TokenFile == "" {
			return nil
		}
		token, err := httpapi.ReadToken(o.TokenFile)
		if err != nil {
			return fmt.Errorf("token file: %w", err)
		}
		h.Set("X-Consul-Token", token)
		return nil
	}
	if err := authorize(http.Header{}); err != nil {
		return nil, err
	}
	files := httpapi.TLS{CA: httpapi.File(o.CAFile), Cert: httpapi.File(o.CertFile), Key: httpapi.File(o.KeyFile)}
	api, err := httpapi.New(o.URL, files, authorize)
	if err != nil {
		return nil, err
	}
	return &Client{
		api: api, datacenter: o.Datacenter,
		blocking: make(chan struct{}, maxBlocking), immediate: make(chan struct{}, httpapi.MaxIdleConns),
	}, nil
}

// Watch reports the backend's instances until ctx is done.
func (c *Client) Watch(ctx context.Context, b *resourcev1.Backend, update func([]model.Endpoint, error)) {
	c.watches.Add(1)
	defer func() {
		if c.watches.Add(-1) == 0 {
			c.api.CloseIdle()
		}
	}()
	httpapi.Retry(ctx, func(succeeded func()) error {
		return c.follow(ctx, b.GetConsul(), func(instances []instance) {
			succeeded()
			update(endpointsOf(instances, b.GetConsul().GetWarning()))
		})
	}, func(err error) { update(nil, fmt.Errorf("query Consul: %w", err)) })
}

// follow reports the service's instances until an error occurs.
func (c *Client) follow(ctx context.Context, service *resourcev1.ConsulService, report func([]instance)) error {
	var holdsSlot bool
	var blockedUntil time.Time // the agent keeps the connection of an abandoned query until the query times out
	defer func() {
		if holdsSlot {
			time.AfterFunc(time.Until(blockedUntil), func() { <-c.blocking })
		}
	}()
	for index := uint64(0); ; {
		started := time.Now()
		if index > 0 {
			blockedUntil = started.Add(wait + wait/16)
		}
		r, err := c.query(ctx, service, index)
		if ctx.Err() == nil {
			blockedUntil = time.Time{}
		}
		if err != nil {
			return err
		}
		if index > 0 && len(r.instances) == 0 {
			index = 0 // only a non-blocking query reveals whether ACLs have hidden the instances
			continue
		}
		report(r.instances)
		if !holdsSlot && !r.multiplexed {
			select {
			case c.blocking <- struct{}{}:
				holdsSlot = true
			default:
			}
		}
		pause := queryInterval
		switch {
		case !holdsSlot && !r.multiplexed:
			pause = max(pollInterval, time.Duration(c.watches.Load())*pollSpacing)
			index, pause = 0, pause-rand.N(pause/4)
		case r.index < index: // after a snapshot restore, blocking on the old index would miss changes
			index = 0
		default:
			index = max(r.index, 1)
		}
		if err := backoff.Sleep(ctx, pause-time.Since(started)); err != nil {
			return err
		}
	}
}

type instance struct {
	Node    struct{ Address string }
	Service struct {
		Address string
		Port    uint16
		Weights struct {
			Passing uint32
			Warning *uint32
		}
	}
	Checks []struct{ Status string } // includes the node's checks and maintenance mode
}

type result struct {
	instances   []instance
	index       uint64
	multiplexed bool // queries share an HTTP/2 connection
}

// query returns the service's instances in any state. If index is not zero, it makes a blocking query that waits
// for a change.
func (c *Client) query(ctx context.Context, service *resourcev1.ConsulService, index uint64) (r result, _ error) {
	query, timeout := url.Values{"tag": service.GetTags()}, responseTimeout
	if c.datacenter != "" {
		query.Set("dc", c.datacenter)
	}
	if index > 0 {
		query.Set("index", strconv.FormatUint(index, 10))
		query.Set("wait", wait.String())
		timeout += wait
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response within %v", timeout))
	defer cancel()
	if index == 0 {
		select {
		case c.immediate <- struct{}{}:
			defer func() { <-c.immediate }()
		case <-ctx.Done():
			return r, context.Cause(ctx)
		}
	}
	response, err := c.api.Get(ctx, "/v1/health/service/"+service.GetName(), query)
	if err != nil {
		return r, err
	}
	defer response.Body.Close()
	r.multiplexed = response.ProtoMajor == 2
	if r.index, err = strconv.ParseUint(response.Header.Get("X-Consul-Index"), 10, 64); err != nil {
		return r, errors.New("response has no X-Consul-Index header: is this Consul's HTTP API?")
	}
	body := io.LimitReader(response.Body, httpapi.MaxResponseBytes)
	if err := httpapi.Decode(json.NewDecoder(body), &r.instances); err != nil {
		return r, fmt.Errorf("invalid response: %w", err)
	}
	_, _ = io.Copy(io.Discard, body) // allows the connection to be reused
	// Without permission, Consul responds with an empty list rather than an error.
	if len(r.instances) == 0 && response.Header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" {
		return r, errors.New("all instances are filtered by ACLs: the token needs service:read and node:read")
	}
	return r, nil
}

// endpointsOf returns the endpoints of the instances, or the reason that there are none.
func endpointsOf(instances []instance, allowWarning bool) (endpoints []model.Endpoint, err error) {
	for _, i := range instances {
		address, valid := discovery.Address(strings.Trim(cmp.Or(i.Service.Address, i.Node.Address), "[]"), i.Service.Port)
		if valid {
			endpoints = append(endpoints, i.endpoint(address, allowWarning))
		}
	}
	if len(endpoints) == 0 && len(instances) > 0 {
		return nil, discovery.EmptyError("instances are registered without a port or a valid address")
	}
	return endpoints, nil
}

// endpoint returns the instance's endpoint. One that fails a check is pending, so that it keeps its
// tunnels.
func (i *instance) endpoint(address string, allowWarning bool) model.Endpoint {
	e := model.Endpoint{Address: address, Weight: i.Service.Weights.Passing}
	for _, check := range i.Checks {
		switch weight := i.Service.Weights.Warning; {
		case check.Status == "passing":
		case check.Status != "warning" || !allowWarning:
			return model.Endpoint{Address: address, State: model.EndpointPending}
		case weight == nil:
			e.Weight = 1
		case *weight == 0: // only as a last resort
			e.Weight, e.State = 1, model.EndpointTerminating
		default:
			e.Weight = *weight
		}
	}
	return e
}
