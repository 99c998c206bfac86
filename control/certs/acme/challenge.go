package acme

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// deliveryTimeout bounds the wait for all nodes to acknowledge a challenge. Validation then starts
	// anyway: one hung node must not cause all certificates to expire, and most validation requests reach
	// other nodes.
	deliveryTimeout = time.Minute
	deliveryPoll    = 100 * time.Millisecond
	// validationTimeout bounds the wait for the CA to validate a challenge.
	validationTimeout = 5 * time.Minute
	// validationRetry is the minimum delay after a failed poll of an authorization.
	validationRetry = 2 * time.Second
)

// authorize completes the pending authorizations of an order.
func (j *job) authorize(ctx context.Context, account rfc8555.Account, order rfc8555.Order) error {
	for _, url := range order.Authorizations {
		authz, err := j.ca.api.GetAuthorization(ctx, account, url)
		if err != nil {
			return err
		}
		if authz.Status != rfc8555.StatusPending {
			continue // the order's status reflects the outcome
		}
		if err := j.solve(ctx, account, authz); err != nil {
			return err
		}
	}
	return nil
}

// solve presents a challenge and waits for its validation. The challenge remains published while the
// authorization is pending.
func (j *job) solve(ctx context.Context, account rfc8555.Account, authz rfc8555.Authorization) error {
	kind := j.settings.Challenge
	if j.settings.WildcardChallenge != "" && strings.HasPrefix(j.name, "*.") {
		kind = j.settings.WildcardChallenge
	}
	i := slices.IndexFunc(authz.Challenges, func(c rfc8555.Challenge) bool { return c.Type == kind })
	if i < 0 {
		var offered []string
		for _, c := range authz.Challenges {
			offered = append(offered, c.Type)
		}
		return nameErrorf("the CA does not offer %s for this name: set ssl.acme.challenge to %s",
			kind, strings.Join(offered, " or "))
	}
	challenge := authz.Challenges[i]
	late, err := j.presentChallenge(ctx, challenge)
	if err != nil {
		return err
	}
	if challenge.Status == rfc8555.StatusPending {
		if _, err := j.ca.api.InitiateChallenge(ctx, account, challenge); err != nil {
			return err
		}
	}
	authz, err = j.awaitValidation(ctx, account, authz)
	if authz.Status == rfc8555.StatusPending {
		return err
	}
	if err != nil {
		j.abandonOrder()
		if problem, ok := errors.AsType[rfc8555.Problem](err); ok {
			err = &challengeError{kind, problem, late}
		} else {
			err = nameErrorf("unexpected authorization status %q from the CA", authz.Status)
		}
	}
	return errors.Join(err, j.withdrawChallenge(ctx))
}

// awaitValidation polls an authorization until it is no longer pending. A failed poll does not imply a failed
// challenge, so it is retried: under load, Let's Encrypt may respond to any request with 503.
func (j *job) awaitValidation(
	ctx context.Context, account rfc8555.Account, authz rfc8555.Authorization,
) (rfc8555.Authorization, error) {
	ctx, cancel := context.WithTimeout(ctx, validationTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	for {
		var err error
		authz, err = j.ca.api.PollAuthorization(ctx, account, authz)
		switch wait := max(j.response.retryAfter, validationRetry); {
		case authz.Status != rfc8555.StatusPending:
			return authz, err
		case ctx.Err() != nil || time.Until(deadline) <= 0:
			return authz, nameErrorf("the CA did not validate the challenge within %v", validationTimeout)
		case !isTransient(err) || wait >= time.Until(deadline) || backoff.Sleep(ctx, wait) != nil:
			return authz, err
		}
	}
}

// presentChallenge publishes a challenge response. It returns the nodes that have not acknowledged it.
func (j *job) presentChallenge(ctx context.Context, c rfc8555.Challenge) (late []string, err error) {
	if c.Type == DNS01 {
		return nil, j.presentRecord(ctx, c)
	}
	stored := j.entry(ChallengePrefix + j.name)
	m := &fleetv1.Challenge{Host: j.name, Type: c.Type, Token: c.Token, KeyAuthorization: c.KeyAuthorization}
	if err := stored.write(ctx, m); err != nil {
		return nil, err
	}
	return j.awaitDelivery(ctx, j.name)
}

// awaitDelivery waits until the nodes have a name's challenge. It returns the nodes that have not acknowledged it.
func (e *Engine) awaitDelivery(ctx context.Context, name string) (late []string, err error) {
	deadline := e.clock.now().Add(deliveryTimeout)
	for {
		d := e.options.Delivery(ChallengePrefix + name)
		timedOut := !e.clock.now().Before(deadline)
		switch {
		case !timedOut && e.options.Published != nil && !e.options.Published(name):
		case d.Using > 0 && (len(d.Waiting) == 0 || timedOut):
			return append(d.Waiting, d.Unsupported...), nil
		case timedOut:
			return nil, &rescheduleError{minRetry, "no connected node can respond to the CA's challenge"}
		}
		if err := backoff.Sleep(ctx, deliveryPoll); err != nil {
			return nil, err
		}
	}
}

func (j *job) presentRecord(ctx context.Context, c rfc8555.Challenge) error {
	r := resolver{j.settings.DNS, j.options.dns}
	if r.Provider == nil {
		return nameError(r.Problem)
	}
	name, err := r.recordName(ctx, c.DNS01TXTRecordName())
	if err != nil {
		return err
	}
	value := c.DNS01KeyAuthorization()
	j.progress.RecordName, j.progress.RecordValue = name, value
	if err := j.saveProgress(ctx); err != nil { // so that the next leader can remove the record
		return err
	}
	if err := r.Provider.Present(ctx, name, value); err != nil {
		return nameError(err.Error())
	}
	return j.awaitPropagation(ctx, r, name, value)
}

// withdrawChallenge undoes presentChallenge.
func (j *job) withdrawChallenge(ctx context.Context) error {
	if err := j.entry(ChallengePrefix+j.name).write(ctx, nil); err != nil {
		return err
	}
	m := j.progress
	if m.GetRecordName() == "" {
		return nil
	}
	if provider := j.settings.DNS.Provider; provider != nil {
		j.cleanupRecord(ctx, provider, m.GetRecordName(), m.GetRecordValue())
	}
	m.RecordName, m.RecordValue = "", ""
	return j.saveProgress(ctx)
}

func (e *Engine) cleanupRecord(ctx context.Context, provider dnsrecords.Provider, name, value string) {
	if err := provider.Cleanup(ctx, name, value); err != nil {
		e.options.Logger.Warn("cannot remove challenge TXT record; the leftover record is harmless",
			"record", name, "error", err)
	}
}
