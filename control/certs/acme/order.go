package acme

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"

	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// obtain gets a certificate. leaf is the one that it replaces, or nil.
func (j *job) obtain(ctx context.Context, leaf *x509.Certificate) error {
	account, err := j.account(ctx, j.authority, j.settings.Email)
	if err != nil {
		return err
	}
	order, err := j.openOrder(ctx, account, leaf)
	if err != nil {
		return j.reviewAccount(ctx, account, err)
	}
	key, err := parseKey(j.progress.GetKey())
	if err == nil {
		order, err = j.complete(ctx, account, order, key)
	}
	if err != nil {
		return err
	}
	chains, err := j.authority.client.GetCertificateChain(ctx, account, order.Certificate)
	if err != nil {
		return err
	}
	return j.keep(ctx, chains[0], key)
}

// openOrder returns the order that was begun, or begins one.
func (j *job) openOrder(ctx context.Context, account rfc8555.Account, leaf *x509.Certificate) (rfc8555.Order, error) {
	m := j.progress
	if m.GetUrl() != "" && m.GetAccount() == account.Location {
		order, err := j.authority.client.GetOrder(ctx, account, rfc8555.Order{Location: m.GetUrl()})
		var problem rfc8555.Problem
		if err != nil && (isAuthorityFailure(err) || errors.As(err, &problem) && problem.Type == rfc8555.ProblemTypeRateLimited) {
			return order, err
		}
		if err == nil && order.Status != rfc8555.StatusInvalid {
			return order, nil
		}
		// The order has expired, or ended without this control noticing: begin another one.
	}
	request := rfc8555.Order{Identifiers: []rfc8555.Identifier{{Type: "dns", Value: j.of}}, Profile: j.authority.Profile}
	if j.isIssuer && m.GetFailures() == 0 {
		// Renewals that name the certificate which they replace do not count for rate limits (RFC 9773 section 5).
		request.Replaces, _ = rfc8555.ARIUniqueIdentifier(leaf)
	}
	if request.Replaces == "" {
		if wait := j.authority.takeOrder(j.clock.now()); wait > 0 {
			return request, &postponed{wait, "waits for the rate limit of the authority"}
		}
	}
	// The key is stored first: a full disk is noticed before the authority counts an order.
	key, err := newKey()
	if err != nil {
		return request, err
	}
	m.Directory, m.Account, m.Url, m.Key = j.authority.Directory, account.Location, "", key
	if err := j.order.write(ctx, m); err != nil {
		return request, err
	}
	if request.Profile != "" {
		if err := j.checkProfile(ctx); err != nil {
			return request, err
		}
	}
	if ctx.Err() != nil {
		return request, ctx.Err()
	}
	// If this control stops to lead now, the next one must still find the order.
	ctx, cancel := outlasting(ctx, handOverTimeout)
	defer cancel()
	order, err := j.newOrder(ctx, account, request)
	if err != nil {
		return order, err
	}
	m.Url = order.Location
	return order, j.order.write(ctx, m)
}

// handOverTimeout is how long a control that no longer leads waits for the response to a new order.
const handOverTimeout = 10 * time.Second

// outlasting returns a context that ends a while after ctx does.
func outlasting(ctx context.Context, by time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(by, cancel) })
	return longer, func() {
		stop()
		cancel()
	}
}

// newOrder requests an order. If the authority refuses it because of the certificate that it replaces, which may be from another account, it is
// an ordinary one.
func (j *job) newOrder(ctx context.Context, account rfc8555.Account, request rfc8555.Order) (rfc8555.Order, error) {
	order, err := j.authority.client.NewOrder(ctx, account, request)
	problem, refused := errors.AsType[rfc8555.Problem](err)
	if refused && request.Replaces != "" && problem.Type != rfc8555.ProblemTypeRateLimited {
		request.Replaces = ""
		order, err = j.authority.client.NewOrder(ctx, account, request)
		problem, refused = errors.AsType[rfc8555.Problem](err)
	}
	limited := refused && problem.Type == rfc8555.ProblemTypeRateLimited
	j.authority.reportLimit(j.clock.now(), limited, j.refusal.retryAfter)
	if err == nil && order.Location == "" {
		return order, errors.New("the response to a new order has no address of the order")
	}
	return order, err
}

// checkProfile fails if the authority does not have the configured profile.
func (j *job) checkProfile(ctx context.Context) error {
	directory, err := j.authority.client.GetDirectory(ctx)
	if err != nil {
		return err
	}
	var offered map[string]string
	if directory.Meta != nil {
		offered = directory.Meta.Profiles
	}
	if _, ok := offered[j.authority.Profile]; ok {
		return nil
	}
	if len(offered) == 0 {
		return problemOfName("the authority has no profiles: delete ssl.acme.profile")
	}
	return problemOfName(fmt.Sprintf("the authority has no profile %q: write one of %s as ssl.acme.profile", j.authority.Profile, strings.Join(slices.Sorted(maps.Keys(offered)), ", ")))
}

// complete brings an order to its certificate, from whichever state it has.
func (j *job) complete(ctx context.Context, account rfc8555.Account, order rfc8555.Order, key crypto.Signer) (rfc8555.Order, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout-time.Minute)
	defer cancel()
	authorized, wait := false, time.Duration(0)
	for {
		var err error
		switch order.Status {
		case rfc8555.StatusPending:
			if !authorized {
				err = j.authorize(ctx, account, order)
				authorized = true
			}
		case rfc8555.StatusReady:
			order, err = j.finalize(ctx, account, order, key)
		case rfc8555.StatusValid:
			return order, nil
		case rfc8555.StatusInvalid:
			j.forget()
			if order.Error != nil {
				return order, *order.Error
			}
			return order, problemOfName("the authority has ended the order without a reason")
		}
		if err != nil {
			return order, err
		}
		if order.Status == rfc8555.StatusValid || order.Status == rfc8555.StatusInvalid {
			continue
		}
		if err := pause(ctx, wait); err != nil {
			return order, problemOfName(fmt.Sprintf("the authority has left the order %q for %v", order.Status, attemptTimeout))
		}
		wait = statusInterval
		if order, err = j.authority.client.GetOrder(ctx, account, order); err != nil {
			return order, err
		}
	}
}

// finalize requests the certificate and waits until it is issued.
func (j *job) finalize(ctx context.Context, account rfc8555.Account, order rfc8555.Order, key crypto.Signer) (rfc8555.Order, error) {
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{j.of}}, key)
	if err != nil {
		return order, err
	}
	next, err := j.authority.client.FinalizeOrder(ctx, account, order, request)
	if next.Status == rfc8555.StatusInvalid {
		return next, nil // the caller reads the reason from the order
	}
	return next, err
}

// forget makes the next attempt begin another order.
func (j *job) forget() { j.progress.Url, j.progress.Key = "", nil }

// keep stores a certificate for the nodes and removes the order.
func (j *job) keep(ctx context.Context, issued rfc8555.Certificate, key crypto.Signer) error {
	leaf, chain, err := checkChain(issued.ChainPEM, j.of, key)
	if err != nil {
		j.forget()
		return err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	renewed := j.certificate.stored != nil
	m := &fleetv1.IssuedCertificate{Names: leaf.DNSNames, ChainPem: chain, KeyPem: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), Directory: j.authority.Directory}
	if err := j.certificate.write(ctx, m); err != nil {
		return err
	}
	now := j.clock.now()
	j.authority.report(now, "", 0)
	j.plan(leaf, issued.RenewalInfo)
	text := "issued"
	if renewed {
		text = "renewed"
	}
	text = fmt.Sprintf("%s by %s, valid until %s", text, leaf.Issuer.CommonName, leaf.NotAfter.UTC().Format(time.DateTime))
	j.options.Journal.Add(journal.CertificateIssued, j.of, text)
	j.options.Logger.Info("certificate "+text, "name", j.of)
	return j.order.write(ctx, nil)
}

// maxChain is how many certificates a chain has at most.
const maxChain = 10

// checkChain returns the leaf of a chain and the chain's certificates alone. It fails if they are not what was requested.
func checkChain(text []byte, of string, key crypto.Signer) (leaf *x509.Certificate, chain []byte, err error) {
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	for n := 0; ; n++ {
		var block *pem.Block
		if block, text = pem.Decode(text); block == nil {
			break
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil || block.Type != "CERTIFICATE" || n == maxChain {
			return nil, nil, problemOfName("the authority has sent something else than a chain of certificates")
		}
		if leaf == nil {
			leaf = certificate
		}
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
	}
	if leaf == nil || !ok || !public.Equal(leaf.PublicKey) || !slices.Contains(leaf.DNSNames, of) {
		return nil, nil, problemOfName("the authority has sent a certificate that was not requested")
	}
	return leaf, chain, nil
}

// reviewAccount returns err. If the authority refuses the account itself, it prepares a new one.
func (j *job) reviewAccount(ctx context.Context, account rfc8555.Account, err error) error {
	problem, ok := errors.AsType[rfc8555.Problem](err)
	if !ok || problem.Type != rfc8555.ProblemTypeAccountDoesNotExist && problem.Type != rfc8555.ProblemTypeUnauthorized {
		return err
	}
	ended, checking := j.checkAccount(ctx, j.authority, account)
	switch {
	case checking != nil:
		return checking
	case ended:
		return &postponed{}
	}
	return err
}

// statusInterval is how often an order is looked at whose state must change.
const statusInterval = time.Second

// pause waits, or returns why ctx has ended.
func pause(ctx context.Context, wait time.Duration) error {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
