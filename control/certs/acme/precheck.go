package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// checkName is the name of the challenge entry that holds the pre-check token.
	checkName = model.PrecheckHost
	// checkTimeout bounds the lookup and the requests of one pre-check.
	checkTimeout = 15 * time.Second
	// fetchTimeout bounds the request to one address.
	fetchTimeout = 5 * time.Second
	// checkValidity is how long a name that has passed can wait for its order.
	checkValidity = time.Hour
)

// errUnchecked ends a job whose name must pass the pre-check first.
var errUnchecked = errors.New("pre-check required")

// checkState is the state of a listed name's pre-check.
type checkState struct {
	wanted     bool // a job has ended with errUnchecked
	failures   int  // consecutive
	validUntil time.Time
}

// requireCheck returns errUnchecked, and queues a pre-check, unless the name has passed one since its last order.
func (j *job) requireCheck(ctx context.Context) error {
	if j.cert == nil { // so that the next leader knows the name even if it cannot get the list
		if err := j.saveProgress(ctx); err != nil {
			return err
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := j.names[j.name]; !n.check.validUntil.After(j.clock.now()) {
		n.check.wanted = true
		return errUnchecked
	}
	return nil
}

// expireCheck makes the next order for a name wait for another pre-check.
func (e *Engine) expireCheck(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.names[name].check = checkState{}
}

// runCheck checks that the CA could validate a listed name, and records the outcome.
func (e *Engine) runCheck(ctx context.Context, name string, _ need, settings Settings) {
	check := e.checkAddresses
	if settings.Challenge == DNS01 {
		check = e.checkRecord
	}
	err := check(ctx, name, settings)
	if ctx.Err() != nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	n, now := e.names[name], e.clock.now()
	if err == nil {
		n.waitsFor, n.check = "", checkState{validUntil: now.Add(checkValidity)}
		return
	}
	if n.check.failures++; n.check.failures == 1 {
		e.options.Logger.Info("certificate order postponed", "name", name, "reason", err)
	}
	first := min(settings.List.Interval, time.Minute)
	n.notBefore = now.Add(backoff.After(n.check.failures, first, 10*first))
	n.waitsFor = "waiting for the name to point to this cluster: " + err.Error()
}

// checkToken returns the challenge that pre-checks fetch, once the nodes have it. All names share it, so that a
// check writes nothing to the store.
func (e *Engine) checkToken(ctx context.Context, kind string) (*fleetv1.Challenge, error) {
	e.tokenMu.Lock()
	stored, m := e.entry(ChallengePrefix+checkName), &fleetv1.Challenge{}
	found, err := stored.read(m)
	if !found || m.GetType() != kind {
		m = &fleetv1.Challenge{Host: checkName, Type: kind, Token: rand.Text(), KeyAuthorization: rand.Text()}
		err = stored.write(ctx, m)
	}
	e.tokenMu.Unlock()
	if err != nil {
		return nil, err
	}
	if _, err := e.awaitDelivery(ctx, checkName); err != nil {
		return nil, errors.New("no node is connected")
	}
	return m, nil
}

// checkRecord returns an error if a name's dns-01 record is outside the DNS provider's zones. Only an attempt
// reveals the zones of a hook. Other failures of the provider pass, so that the order reports them.
func (e *Engine) checkRecord(ctx context.Context, name string, settings Settings) error {
	r := resolver{settings.DNS, e.options.dns}
	if r.Provider == nil {
		return nil
	}
	record, err := r.recordName(ctx, "_acme-challenge."+name)
	if err != nil {
		return err
	}

	e.recordCheckMu.Lock()
	defer e.recordCheckMu.Unlock()
	value := rand.Text()
	err = r.Provider.Present(ctx, record, value)
	if errors.Is(err, dnsrecords.ErrNoZone) || errors.As(err, new(*exec.ExitError)) {
		return err
	}
	if err == nil {
		e.cleanupRecord(ctx, r.Provider, record, value)
	}
	return nil
}

// checkAddresses returns nil if each of a name's addresses is a node's public address or serves the token. Like
// Let's Encrypt, it falls back from an unreachable IPv6 address.
//
// Customers control the addresses, which may be internal, so the error does not say how a request failed.
func (e *Engine) checkAddresses(ctx context.Context, name string, settings Settings) error {
	p := &prober{network: e.options.hosts, resolver: settings.DNS.Resolver, userAgent: e.options.UserAgent}
	kind, port, probe := HTTP01, 80, p.fetchToken
	if settings.Challenge == TLSALPN01 {
		kind, port, probe = TLSALPN01, 443, p.handshake
	}
	var err error
	if p.token, err = e.checkToken(ctx, kind); err != nil {
		return err
	}
	if e.options.PublicAddresses != nil {
		p.nodes = e.options.PublicAddresses()
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	addresses, err := p.lookup(ctx, name)
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound || err == nil && len(addresses) == 0 {
		return errors.New("it has no A or AAAA record")
	} else if err != nil {
		return errors.New("its DNS lookup failed")
	}

	for i, a := range addresses {
		if slices.Contains(p.nodes, a) {
			continue
		}
		served, err := probe(ctx, name, a)
		if !served && (err == nil || a.Is4() || i == 0) {
			return fmt.Errorf("port %d of %s does not reach a node", port, a)
		}
	}
	return nil
}
