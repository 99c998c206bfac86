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

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// newOrderGrace is the grace period for a canceled job to receive the response to a new order.
	newOrderGrace = 10 * time.Second
	// orderPoll is the polling interval for order status.
	orderPoll = time.Second
	// maxChain limits the number of certificates in a chain.
	maxChain = 10
)

// obtain gets a certificate from the selected CA and stores it.
func (j *job) obtain(ctx context.Context) error {
	account, err := j.account(ctx, j.ca, j.settings.Email)
	if err != nil {
		return err
	}
	order, err := j.openOrder(ctx, account)
	if err != nil {
		return j.checkAccount(ctx, account, err)
	}
	key, err := parseKey(j.progress.GetKey())
	if err != nil {
		j.abandonOrder()
		return nameErrorf("corrupt certificate key in the stored order: %v", err)
	}
	if order, err = j.complete(ctx, account, order, key); err != nil {
		return err
	}
	chains, err := j.ca.api.GetCertificateChain(ctx, account, order.Certificate)
	if err != nil {
		return err
	}
	return j.storeCertificate(ctx, chains[0], key)
}

// openOrder resumes the stored order, or starts a new one.
func (j *job) openOrder(ctx context.Context, account rfc8555.Account) (rfc8555.Order, error) {
	m := j.progress
	if m.GetUrl() != "" && m.GetAccount() == account.Location {
		order, err := j.ca.api.GetOrder(ctx, account, rfc8555.Order{Location: m.GetUrl()})
		if isTransient(err) || err == nil && order.Status != rfc8555.StatusInvalid {
			return order, err
		}
		// The order expired or failed since it was last polled.
	}
	request := rfc8555.Order{Identifiers: []rfc8555.Identifier{{Type: "dns", Value: j.name}}, Profile: j.ca.Profile}
	if j.cert != nil && j.cert.issuer == j.ca.Directory {
		request.Replaces, _ = rfc8555.ARIUniqueIdentifier(j.cert.leaf) // RFC 9773 section 5; optional
	}
	if !j.isRoutineRenewal(j.ca) {
		if wait := j.ca.takeOrder(j.clock.now(), j.settings.OrdersPerHour, priorityOf(j.need, j.cert != nil)); wait > 0 {
			return request, &rescheduleError{wait, waitingForPace}
		}
	}
	if err := j.withdrawChallenge(ctx); err != nil { // left over from an abandoned order
		return request, err
	}
	// Store the key first, so that a full disk is detected before the order counts against the CA's rate limit.
	key, err := newKey()
	if err != nil {
		return request, err
	}
	m.Directory, m.Account, m.Url, m.Key = j.ca.Directory, account.Location, "", key
	if err := j.saveProgress(ctx); err != nil {
		return request, err
	}
	if err := j.checkProfile(ctx); err != nil {
		return request, err
	}
	release := j.ca.awaitOrderTurn(ctx)
	if ctx.Err() != nil {
		release()
		return request, ctx.Err()
	}
	// Finish creating and storing the order even if leadership is lost, so that the next leader can resume it.
	ctx, cancel := withGrace(ctx, newOrderGrace)
	defer cancel()
	order, err := j.newOrder(ctx, account, request)
	if release(); err != nil {
		return order, err
	}
	m.Url = order.Location
	return order, j.saveProgress(ctx)
}

// withGrace returns a context that is canceled once grace has elapsed after ctx is done.
func withGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return longer, func() {
		stop()
		cancel()
	}
}

// newOrder submits an order. If the CA rejects the order, newOrder retries without "replaces", because the
// old certificate may belong to another account or already be marked as replaced.
func (j *job) newOrder(ctx context.Context, account rfc8555.Account, request rfc8555.Order) (rfc8555.Order, error) {
	order, err := j.ca.api.NewOrder(ctx, account, request)
	if err != nil && !isTransient(err) && request.Replaces != "" {
		request.Replaces = ""
		order, err = j.ca.api.NewOrder(ctx, account, request)
	}
	if isAccountRateLimit(err) {
		j.ca.limitOrders(j.clock.now(), j.response.retryAfter)
	}
	if err == nil && order.Location == "" {
		return order, errors.New("create order: response has no Location header")
	}
	return order, err
}

// checkProfile verifies that the CA offers the configured profile, if any.
func (j *job) checkProfile(ctx context.Context) error {
	if j.ca.Profile == "" {
		return nil
	}
	directory, err := j.ca.api.GetDirectory(ctx)
	if err != nil {
		return err
	}
	if directory.Meta == nil || len(directory.Meta.Profiles) == 0 {
		return nameErrorf("the CA offers no profiles: remove ssl.acme.profile")
	}
	if _, ok := directory.Meta.Profiles[j.ca.Profile]; ok {
		return nil
	}
	offered := strings.Join(slices.Sorted(maps.Keys(directory.Meta.Profiles)), ", ")
	return nameErrorf("the CA has no profile %q: set ssl.acme.profile to one of %s", j.ca.Profile, offered)
}

// complete drives an order from any status to valid.
func (j *job) complete(
	ctx context.Context, account rfc8555.Account, order rfc8555.Order, key crypto.Signer,
) (rfc8555.Order, error) {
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
			j.abandonOrder()
			if order.Error != nil {
				return order, *order.Error
			}
			return order, nameErrorf("the CA marked the order as invalid without giving a reason")
		}
		if err != nil {
			return order, err
		}
		if order.Status == rfc8555.StatusValid || order.Status == rfc8555.StatusInvalid {
			continue
		}
		if err := backoff.Sleep(ctx, wait); err != nil {
			return order, nameErrorf("order is still %q after %v", order.Status, attemptTimeout)
		}
		wait = orderPoll
		if order, err = j.ca.api.GetOrder(ctx, account, order); err != nil {
			return order, err
		}
	}
}

// finalize submits the CSR and waits for the certificate.
func (j *job) finalize(
	ctx context.Context, account rfc8555.Account, order rfc8555.Order, key crypto.Signer,
) (rfc8555.Order, error) {
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{j.name}}, key)
	if err != nil {
		return order, err
	}
	next, err := j.ca.api.FinalizeOrder(ctx, account, order, csr)
	if next.Status == rfc8555.StatusInvalid {
		return next, nil // the order holds the reason
	}
	return next, err
}

// abandonOrder makes the next attempt start a new order.
func (j *job) abandonOrder() { j.progress.Url, j.progress.Key = "", nil }

// storeCertificate validates an issued certificate, stores it for distribution to the nodes, and removes the
// ACME order.
func (j *job) storeCertificate(ctx context.Context, issued rfc8555.Certificate, key crypto.Signer) error {
	leaf, chain, err := checkChain(issued.ChainPEM, j.name, key)
	if err != nil {
		j.abandonOrder()
		return err
	}
	// The challenge may still be published if the CA validated it between attempts.
	if err := j.withdrawChallenge(ctx); err != nil {
		return err
	}
	primary := j.settings.CAs[0]
	err = j.certEntry.write(ctx, &fleetv1.IssuedCertificate{
		Names: leaf.DNSNames, ChainPem: chain,
		KeyPem:    pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: j.progress.GetKey()}),
		Directory: j.ca.Directory, ConfiguredDirectory: primary.Directory, ConfiguredProfile: primary.Profile,
	})
	if err != nil {
		return err
	}
	j.ca.resume()
	j.setRenewal(j.applyRenewalInfo(defaultRenewal(leaf, j.clock.now(), 0), leaf, issued.RenewalInfo))
	j.reportIssued(j.name, leaf, j.cert != nil)
	return j.orderEntry.write(ctx, nil)
}

// reportIssued logs a new certificate and adds it to the journal.
func (e *Engine) reportIssued(name string, leaf *x509.Certificate, isRenewal bool) {
	verb := "issued"
	if isRenewal {
		verb = "renewed"
	}
	text := fmt.Sprintf("%s by %s, valid until %s", verb, leaf.Issuer.CommonName, leaf.NotAfter.UTC().Format(time.DateTime))
	e.options.Journal.Add(journal.CertificateIssued, name, text)
	e.options.Logger.Info("certificate "+text, "name", name)
}

// checkChain verifies that a downloaded chain matches the name and key. It returns the leaf and the re-encoded chain.
func checkChain(text []byte, name string, key crypto.Signer) (leaf *x509.Certificate, chain []byte, err error) {
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	for n := 0; ; n++ {
		var block *pem.Block
		if block, text = pem.Decode(text); block == nil {
			break
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil || block.Type != "CERTIFICATE" || n == maxChain {
			return nil, nil, nameErrorf("the CA sent a malformed certificate chain")
		}
		if leaf == nil {
			leaf = certificate
		}
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
	}
	if leaf == nil || !ok || !public.Equal(leaf.PublicKey) || !slices.Contains(leaf.DNSNames, name) {
		return nil, nil, nameErrorf("the CA sent a certificate that does not match the certificate request")
	}
	return leaf, chain, nil
}
