package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// DefaultPanicPercent makes a pool fail open if fewer than 1% of its backends are healthy. The default is not
// stored in the pool resource.
const DefaultPanicPercent = 1

// PanicPercentOf returns the percentage of healthy backends below which a pool fails open. l may be nil.
func PanicPercentOf(l *resourcev1.LoadBalancing) uint32 {
	if l == nil || l.PanicPercent == nil {
		return DefaultPanicPercent
	}
	return l.GetPanicPercent()
}

const DefaultDNSTTL = 30 * time.Second

// Health check defaults.
const (
	DefaultProbeInterval      = 5 * time.Second
	DefaultProbeTimeout       = 2 * time.Second
	DefaultHealthyThreshold   = 2
	DefaultUnhealthyThreshold = 3
)

// DefaultHealthCheck returns the health check for routes that configure none.
func DefaultHealthCheck() *resourcev1.HealthCheck {
	return &resourcev1.HealthCheck{
		Type:               resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP,
		Interval:           durationpb.New(DefaultProbeInterval),
		Timeout:            durationpb.New(DefaultProbeTimeout),
		HealthyThreshold:   DefaultHealthyThreshold,
		UnhealthyThreshold: DefaultUnhealthyThreshold,
	}
}

const DefaultTracingService = "pyserve"

// MaxRateRequests is the upper bound of a rate limit's requests and burst.
const MaxRateRequests = 1_000_000

// NoClientIPHeader is the value of server.client_ip_header with which no forwarding header is trusted.
const NoClientIPHeader = "off"
