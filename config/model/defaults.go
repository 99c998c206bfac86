package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// DefaultPanicPercent makes a pool fail open if no backend is healthy, or only one of more than a hundred. Pools do not
// store the default.
const DefaultPanicPercent = 1

// PanicPercentOf returns the percentage of healthy backends below which a pool fails open. l may be nil.
func PanicPercentOf(l *resourcev1.LoadBalancing) uint32 {
	if l == nil || l.PanicPercent == nil {
		return DefaultPanicPercent
	}
	return l.GetPanicPercent()
}

const DefaultDNSTTL = 30 * time.Second

// The defaults of a health check.
const (
	DefaultProbeInterval      = 5 * time.Second
	DefaultProbeTimeout       = 2 * time.Second
	DefaultHealthyThreshold   = 2
	DefaultUnhealthyThreshold = 3
)

// DefaultHealthCheck returns the health check of routes without their own.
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

// MaxRateRequests is the greatest value of requests and burst.
const MaxRateRequests = 1_000_000
