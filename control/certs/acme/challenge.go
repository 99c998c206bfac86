package acme

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// deliveryTimeout is how long the authority is not asked because a node lacks a challenge. After that it is: a node that hangs must not
	// let all certificates expire, and most validations do not reach it.
	deliveryTimeout = time.Minute
	deliveryPoll    = 100 * time.Millisecond
	// validationTimeout bounds how long the authority may take to decide about a challenge.
	validationTimeout = 5 * time.Minute
)

// authorize proves to the authority that the cluster controls the name of an order.
func (j *job) authorize(ctx context.Context, account rfc8555.Account, order rfc8555.Order) error {
	for _, address := range order.Authorizations {
		authorization, err := j.authority.client.GetAuthorization(ctx, account, address)
		if err != nil {
			return err
		}
		if authorization.Status != rfc8555.StatusPending {
			continue // valid, or the order's state says why not
		}
		if err := j.prove(ctx, account, authorization); err != nil {
			return err
		}
	}
	return nil
}

func (j *job) prove(ctx context.Context, account rfc8555.Account, authorization rfc8555.Authorization) error {
	kind := j.settings.Challenge
	i := slices.IndexFunc(authorization.Challenges, func(c rfc8555.Challenge) bool { return c.Type == kind })
	if i < 0 {
		var offered []string
		for _, c := range authorization.Challenges {
			offered = append(offered, c.Type)
		}
		return problemOfName(fmt.Sprintf("the authority does not accept %s for this name: write ssl.acme.challenge: %s", kind, strings.Join(offered, " or ")))
	}
	challenge := authorization.Challenges[i]
	late, err := j.present(ctx, challenge)
	if err != nil {
		return err
	}
	if challenge.Status == rfc8555.StatusPending {
		if _, err := j.authority.client.InitiateChallenge(ctx, account, challenge); err != nil {
			return err
		}
	}
	polling, cancel := context.WithTimeout(ctx, validationTimeout)
	defer cancel()
	_, err = j.authority.client.PollAuthorization(polling, account, authorization)
	if ctx.Err() != nil {
		return ctx.Err() // the next leader needs the challenge
	}
	if polling.Err() != nil {
		err = problemOfName(fmt.Sprintf("the authority has not decided about the challenge within %v", validationTimeout))
	}
	if problem, refused := errors.AsType[rfc8555.Problem](err); refused {
		j.forget() // the authority has ended the order
		err = &refusedChallenge{kind, problem, late}
	}
	return errors.Join(err, j.withdraw(ctx))
}

// present makes the response to a challenge available to the authority. late are the nodes that do not have it.
func (j *job) present(ctx context.Context, c rfc8555.Challenge) (late []string, err error) {
	if c.Type == DNS01 {
		return nil, j.presentRecord(ctx, c)
	}
	stored := j.entry(challengePrefix + j.of)
	if err := stored.write(ctx, &fleetv1.Challenge{Host: j.of, Type: c.Type, Token: c.Token, KeyAuthorization: c.KeyAuthorization}); err != nil {
		return nil, err
	}
	deadline := j.clock.now().Add(deliveryTimeout)
	for {
		d := j.options.Delivery(stored.key)
		isLate := !j.clock.now().Before(deadline)
		switch {
		case !isLate && j.options.Published != nil && !j.options.Published(j.of):
		case d.Using > 0 && (len(d.Waiting) == 0 || isLate):
			return append(d.Waiting, d.Unsupported...), nil
		case isLate:
			return nil, &postponed{wait: firstRetry, why: "no node is connected that can respond to the authority"}
		}
		if err := pause(ctx, deliveryPoll); err != nil {
			return nil, err
		}
	}
}

func (j *job) presentRecord(ctx context.Context, c rfc8555.Challenge) error {
	if j.settings.DNS == nil {
		return problemOfName(j.settings.DNSProblem)
	}
	servers, err := newZoneServers(j.settings.Resolver)
	if err != nil {
		return problemOfName(err.Error())
	}
	name, value := servers.canonical(ctx, c.DNS01TXTRecordName()), c.DNS01KeyAuthorization()
	j.progress.RecordName, j.progress.RecordValue = name, value
	if err := j.order.write(ctx, j.progress); err != nil { // so that the next leader can remove it
		return err
	}
	if err := j.settings.DNS.Present(ctx, name, value); err != nil {
		return problemOfName(err.Error())
	}
	return j.awaitRecord(ctx, servers, name, value)
}

// withdraw removes what present has made available.
func (j *job) withdraw(ctx context.Context) error {
	if err := j.entry(challengePrefix+j.of).write(ctx, nil); err != nil {
		return err
	}
	m := j.progress
	if m.GetRecordName() == "" {
		return nil
	}
	if j.settings.DNS != nil {
		if err := j.settings.DNS.Cleanup(ctx, m.GetRecordName(), m.GetRecordValue()); err != nil {
			j.options.Logger.Warn("cannot remove the DNS record of a challenge; it does no harm", "record", m.GetRecordName(), "error", err)
		}
	}
	m.RecordName, m.RecordValue = "", ""
	return j.order.write(ctx, m)
}
