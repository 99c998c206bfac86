// Package consul uses blocking queries to watch the passing instances of Consul services.
package consul

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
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
)

// Options configure the connection to Consul.
type Options struct {
	URL       string // HTTP API address; a bare HOST:PORT implies http
	TokenFile string // optional
	CAFile    string // if empty, the system roots are used
}

// Source implements discovery.Source.
type Source struct{ api *httpapi.Client }

// New validates the options and returns a source. It does not connect.
func New(o Options) (*Source, error) {
	if !strings.Contains(o.URL, "://") {
		o.URL = "http://" + o.URL
	}
	config := &tls.Config{}
	if o.CAFile != "" {
		if !strings.HasPrefix(o.URL, "https://") {
			return nil, errors.New("CA file requires an https:// URL")
		}
		pem, err := os.ReadFile(o.CAFile)
		if err == nil {
			config.RootCAs, err = httpapi.CertPool(pem)
		}
		if err != nil {
			return nil, fmt.Errorf("CA file: %w", err)
		}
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
	api, err := httpapi.New(o.URL, config, authorize)
	if err != nil {
		return nil, err
	}
	return &Source{api}, nil
}

// Watch reports the backend's instances until ctx is done.
func (s *Source) Watch(ctx context.Context, b *resourcev1.Backend, update func([]model.Endpoint, error)) {
	defer s.api.CloseIdle()
	httpapi.Retry(ctx, func(succeeded func()) error {
		for index := uint64(0); ; {
			started := time.Now()
			endpoints, next, err := s.query(ctx, b.GetConsul(), index)
			if err != nil {
				return err
			}
			succeeded()
			update(endpoints, nil)
			// The index decreases after a snapshot restore. Blocking on the old index would miss changes.
			if next < index {
				index = 0
			} else {
				index = max(next, 1)
			}
			if err := httpapi.Pause(ctx, queryInterval-time.Since(started)); err != nil {
				return err
			}
		}
	}, func(err error) { update(nil, fmt.Errorf("query Consul: %w", err)) })
}

type instance struct {
	Node    struct{ Address string }
	Service struct {
		Address string
		Port    uint16
		Weights struct{ Passing uint32 }
	}
}

// query returns the service instances that pass their Consul health checks, and the Consul index of the result.
// If index is not zero, it makes a blocking query that waits for a change.
func (s *Source) query(
	ctx context.Context, service *resourcev1.ConsulService, index uint64,
) (_ []model.Endpoint, next uint64, _ error) {
	query, timeout := url.Values{"passing": {"true"}, "tag": service.GetTags()}, responseTimeout
	if index > 0 {
		query.Set("index", strconv.FormatUint(index, 10))
		query.Set("wait", wait.String())
		timeout += wait
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response within %v", timeout))
	defer cancel()
	response, err := s.api.Get(ctx, "/v1/health/service/"+service.GetName(), query)
	if err != nil {
		return nil, 0, err
	}
	defer response.Body.Close()
	if next, err = strconv.ParseUint(response.Header.Get("X-Consul-Index"), 10, 64); err != nil {
		return nil, 0, errors.New("response has no X-Consul-Index header: is this Consul's HTTP API?")
	}
	var instances []instance
	if err := json.NewDecoder(io.LimitReader(response.Body, httpapi.MaxResponseBytes)).Decode(&instances); err != nil {
		return nil, 0, fmt.Errorf("invalid response: %w", err)
	}
	// Without permission, Consul responds with an empty list rather than an error.
	if len(instances) == 0 && response.Header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" {
		return nil, 0, errors.New("all instances are filtered by ACLs: the token needs service:read and node:read")
	}
	endpoints := endpointsOf(instances)
	if len(endpoints) == 0 && len(instances) > 0 {
		return nil, 0, errors.New("instances are registered without a port")
	}
	return endpoints, next, nil
}

func endpointsOf(instances []instance) []model.Endpoint {
	endpoints, seen := make([]model.Endpoint, 0, len(instances)), make(map[string]bool, len(instances))
	for _, i := range instances {
		host := strings.Trim(cmp.Or(i.Service.Address, i.Node.Address), "[]")
		address := net.JoinHostPort(host, strconv.Itoa(int(i.Service.Port)))
		if host != "" && i.Service.Port != 0 && !seen[address] {
			seen[address] = true
			endpoints = append(endpoints, model.Endpoint{Address: address, Weight: i.Service.Weights.Passing})
		}
	}
	return endpoints
}
