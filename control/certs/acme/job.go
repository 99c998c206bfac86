package acme

import (
	"context"
	"crypto/x509"
	"errors"
	"net/netip"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/journal"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// attemptTimeout bounds a job. Most of it is for DNS records.
	attemptTimeout = 20 * time.Minute
	// storeRetry is when a job begins again that could not store something, for example because the disk is full.
	storeRetry = 30 * time.Second
	// keepUnneeded is how long a certificate stays in use after the last route of its name is gone. A route that comes back in that time needs no
	// new one.
	keepUnneeded = 7 * 24 * time.Hour
)

// job is one attempt to bring a name up to date.
type job struct {
	*Engine
	of       string
	settings Settings
	refusal  *refusal

	certificate, order *entry
	progress           *storev1.AcmeOrder // the decoded order
	authority          *authority         // nil until one is chosen
	isIssuer           bool               // authority has issued the current certificate
}

// work does what a name needs. It records a failure and returns.
func (e *Engine) work(leading context.Context, of string, needed bool, settings Settings) {
	ctx, cancel := context.WithTimeout(leading, attemptTimeout)
	defer cancel()
	ctx, refused := withRefusal(ctx)
	j := &job{
		Engine: e, of: of, settings: settings, refusal: refused,
		certificate: e.entry(certificatePrefix + of), order: e.entry(orderPrefix + of), progress: &storev1.AcmeOrder{},
	}
	if _, err := j.order.read(j.progress); err != nil {
		j.progress = &storev1.AcmeOrder{}
		e.options.Logger.Error("beginning the order for a certificate again", "name", of, "error", err)
	}
	act := j.retire
	if needed {
		act = j.renew
	}
	err := act(ctx)
	later, isLater := errors.AsType[*postponed](err)
	switch {
	case err == nil:
		e.delay(of, time.Time{}, "")
		e.reportStore("")
	case leading.Err() != nil:
	case errors.Is(err, ErrConflict): // another control leads, or a backup was restored
		e.delay(of, e.clock.now().Add(time.Second), "")
	case isLater:
		e.delay(of, e.clock.now().Add(later.wait), later.why)
	default:
		j.fail(leading, err)
	}
}

// renew gets a certificate if there is none, or if it is time to renew it.
func (j *job) renew(ctx context.Context) error {
	if j.progress.GetUnneededSince() != nil { // the name is needed again
		j.progress = &storev1.AcmeOrder{}
		if err := j.order.write(ctx, nil); err != nil {
			return err
		}
	}
	now := j.clock.now()
	leaf, issuer := leafOf(j.certificate.stored)
	j.authority = j.choose(leaf, now)
	j.isIssuer = leaf != nil && issuer == j.authority.Directory
	if until, problem := j.authority.ready(now); problem != "" {
		return &postponed{until.Sub(now), problem}
	}
	if j.order.stored == nil && leaf != nil && !j.isDue(ctx, leaf) {
		return nil
	}
	return j.obtain(ctx, leaf)
}

// choose returns the authority for an attempt. While there is time, it is the first one, which does not count renewals of its own certificates for
// its rate limits. Otherwise another one is used after three failures.
func (j *job) choose(leaf *x509.Certificate, now time.Time) *authority {
	all, first := j.settings.Authorities, 0
	if !IsUrgent(leaf, now) {
		return j.Engine.authority(all[0])
	}
	first = int(j.progress.GetAuthorityFailures()/awayAfter) % len(all)
	for i := range all {
		if a := j.Engine.authority(all[(first+i)%len(all)]); !a.isAway(now) {
			return a
		}
	}
	return j.Engine.authority(all[first])
}

// isDue reports whether a certificate is to be renewed now. It asks the authority if it is time to (RFC 9773).
func (j *job) isDue(ctx context.Context, leaf *x509.Certificate) bool {
	now := j.clock.now()
	j.mu.Lock()
	planned := scheduled(leaf, now, 0)
	if n := j.names[j.of]; n != nil && n.renewal.serial == planned.serial {
		planned = n.renewal
	}
	j.mu.Unlock()
	if !planned.at.After(now) {
		return true
	}
	if planned.askAt.After(now) {
		return false
	}
	if !j.isIssuer {
		return !j.plan(leaf, nil).After(now)
	}
	info, err := j.authority.client.GetRenewalInfo(ctx, leaf)
	if err != nil {
		j.options.Logger.Debug("no advice about the renewal of a certificate", "name", j.of, "error", err)
	}
	return !j.plan(leaf, &info).After(now)
}

// plan remembers when a certificate is renewed, and returns that time. Without advice it is after two thirds of the lifetime.
func (j *job) plan(leaf *x509.Certificate, info *rfc8555.RenewalInfo) time.Time {
	now := j.clock.now()
	next := scheduled(leaf, now, 0)
	next.askAt = now.Add(adviceInterval)
	if info != nil && info.HasWindow() {
		if info.RetryAfter != nil {
			next.askAt = now.Add(min(max(info.RetryAfter.Sub(j.options.Now()), time.Minute), 24*time.Hour))
		}
		next = advised(leaf, info.SuggestedWindow.Start, info.SuggestedWindow.End, next.askAt)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := j.names[j.of]; n != nil {
		n.renewal = next
	}
	return next.at
}

// retire ends what was begun for a name that needs no certificate, and removes the certificate later.
func (j *job) retire(ctx context.Context) error {
	if err := j.withdraw(ctx); err != nil {
		return err
	}
	now, since := j.clock.now(), j.progress.GetUnneededSince()
	leaf, _ := leafOf(j.certificate.stored)
	if leaf != nil && now.Before(leaf.NotAfter) && (since == nil || now.Before(since.AsTime().Add(keepUnneeded))) {
		if since == nil {
			since = timestamppb.New(now)
		}
		return j.order.write(ctx, &storev1.AcmeOrder{UnneededSince: since})
	}
	if err := j.certificate.write(ctx, nil); err != nil {
		return err
	}
	return j.order.write(ctx, nil)
}

// fail records why an attempt failed, and when the next one begins.
func (j *job) fail(ctx context.Context, err error) {
	now, m := j.clock.now(), j.progress
	if storing, ok := errors.AsType[*storeError](err); ok {
		j.reportStore(short(storing.Error()))
		return
	}
	var wait time.Duration
	if isAuthorityFailure(err) {
		m.Reason = explainAuthority(j.authority.host(), err)
		m.AuthorityFailures++
		wait = doubled(firstPause, lastRetry, m.GetAuthorityFailures())
		if j.authority.report(now, m.GetReason(), j.refusal.retryAfter) {
			j.options.Logger.Warn(m.GetReason())
			j.options.Journal.Add(journal.CertificateFailed, j.authority.host(), m.GetReason())
		}
	} else {
		var nodes []netip.Addr
		if j.options.NodeAddresses != nil {
			nodes = j.options.NodeAddresses()
		}
		before := m.GetReason()
		m.Reason = explain(err, nodes)
		m.Failures++
		wait = retryIn(j.of, m.GetFailures())
		if m.GetReason() != before {
			j.options.Logger.Warn("no certificate", "name", j.of, "reason", m.GetReason(), "error", err)
			j.options.Journal.Add(journal.CertificateFailed, j.of, m.GetReason())
		}
	}
	m.NextAttempt = timestamppb.New(now.Add(max(wait, j.refusal.retryAfter)))
	if err := j.order.write(ctx, m); err != nil && !errors.Is(err, ErrConflict) && ctx.Err() == nil {
		j.delay(j.of, m.GetNextAttempt().AsTime(), m.GetReason())
		j.reportStore(short(err.Error()))
	}
}
