package assertion

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Result is the result of an assertion's last attempt.
type Result struct {
	Assertion *fleetv1.Assertion
	Index     int // in Run.Assertions
	// Failure is empty if the assertion holds.
	Failure string
	// Status is zero without a response.
	Status               uint32
	Route, Backend, Node string
	// FailedBefore reports whether the same assertion fails for what is serving, and Maintenance whether
	// the route is closed. Such a failure says nothing about a change.
	FailedBefore, Maintenance bool

	missed bool // the assertion does not reach Run.Service
}

// Message returns the result in the operator API's form.
func (r Result) Message() *operatorv1.AssertionResult {
	return &operatorv1.AssertionResult{
		Url: r.Assertion.GetUrl(), Line: r.Assertion.GetLine(),
		Path:    fmt.Sprintf("server.assertions[%d]", r.Index),
		Failure: r.Failure, Status: r.Status, Route: r.Route, Backend: r.Backend, Node: r.Node,
	}
}

// String describes a failure, without the assertion's position.
func (r Result) String() string { return r.Message().Describe() }

// record stores the outcome of an attempt. pending reports whether a host's certificate is to be issued.
func (j *job) record(
	o *fleetv1.AssertionOutcome, node string, pending func(string) bool, secrets model.Secrets,
) {
	// The first failure is kept if the time ran out during a later attempt.
	if j.ran && o.GetFailure() != "" && o.GetStatus() == 0 && o.GetRoute() == "" {
		return
	}

	j.ran, j.missed, j.Maintenance = true, o.GetMissedService(), o.GetMaintenance()
	j.Status, j.Route, j.Backend, j.Node = o.GetStatus(), o.GetRoute(), cmp.Or(o.GetBackend(), j.member), node
	j.Failure = redact(o.GetFailure(), secrets)
	if o.GetActual() != "" {
		j.Failure += " " + visible.Quote(redact(o.GetActual(), secrets))
	}
	for _, host := range o.GetUncertified() {
		if !pending(host) {
			j.Failure = "expected a certificate that covers " + host + ", but the config has none"
			break
		}
	}

	if j.Failure = visible.Text(j.Failure); j.missed {
		j.Failure = ""
	}
}

func redact(text string, secrets model.Secrets) string {
	if text == "" {
		return ""
	}
	for secret := range secrets {
		plain := strings.ReplaceAll(secret, "{{", "{") // see model.EscapeTemplate
		for _, form := range []string{secret, plain, url.QueryEscape(plain), model.EncodeParameter(plain)} {
			text = strings.ReplaceAll(text, form, model.Redacted)
		}
	}
	return text
}

// toBeIssued returns a function that reports whether the control nodes obtain a host's certificate.
func toBeIssued(config *model.Resources) func(host string) bool {
	acme := sync.OnceValue(func() []string { return config.ACMENames() })
	local := sync.OnceValue(config.LocalNames)
	return func(host string) bool {
		return config.ACME.GetHostsUrl() != "" && config.CanHaveCertificate(host) ||
			model.ListsHost(acme(), host) || model.ListsHost(local(), host)
	}
}
