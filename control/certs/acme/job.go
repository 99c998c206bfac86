package acme

import (
	"bytes"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// attemptTimeout is the timeout for a job. It is long to allow for DNS propagation.
	attemptTimeout = 20 * time.Minute
	// storeRetry is the delay after a failed write, for example to a full disk.
	storeRetry = 30 * time.Second
	// unusedRetention is the retention period for a certificate that no route uses, so that a rollback needs no
	// new order.
	unusedRetention = 7 * 24 * time.Hour
)

// job is one attempt to bring a name's certificate up to date.
type job struct {
	*Engine
	name     string
	need     need
	settings Settings
	response *lastResponse

	certEntry, orderEntry *entry
	cert                  *certificate // nil if the name has no certificate
	progress              *storev1.AcmeOrder
	ca                    *caClient // nil until selected
}

// runJob renews or retires a name's certificate and records the outcome.
func (e *Engine) runJob(parent context.Context, name string, need need, settings Settings) {
	ctx, cancel := context.WithTimeout(parent, attemptTimeout)
	defer cancel()
	j := &job{
		Engine: e, name: name, need: need, settings: settings, response: &lastResponse{}, progress: &storev1.AcmeOrder{},
		certEntry: e.entry(CertificatePrefix + name), orderEntry: e.entry(orderPrefix + name),
	}
	j.cert = parseCertificate(j.certEntry.stored)
	if _, err := j.orderEntry.read(j.progress); err != nil {
		j.progress.Reset()
		e.options.Logger.Error("restarting a certificate order", "name", name, "error", err)
	}
	run := j.renew
	switch need {
	case unneeded:
		run = j.retire
	case local:
		run = j.renewLocal
	}
	err := run(context.WithValue(ctx, lastResponseKey{}, j.response))
	retry, rescheduled := errors.AsType[*rescheduleError](err)
	switch {
	case err == nil:
		e.delay(name, time.Time{}, "")
		e.expireCheck(name)
		e.reportStore("")
	case errors.Is(err, errUnchecked):
		e.delay(name, time.Time{}, "")
	case parent.Err() != nil: // leadership was lost, or the settings have changed
	case errors.Is(err, ErrConflict): // a new leader, a restored backup, or Renew
		e.delay(name, e.clock.now().Add(time.Second), "")
	case rescheduled:
		e.delay(name, e.clock.now().Add(retry.wait), retry.reason)
	case j.ca == nil || errors.As(err, new(*storeError)):
		e.reportStore(shorten(err.Error()))
	default:
		e.expireCheck(name)
		j.recordFailure(parent, err)
		// The local CA never stands in for a failed order. The next failure repeats a failed removal.
		if j.cert != nil && j.cert.message.GetLocal() {
			_ = j.certEntry.write(parent, nil)
		}
	}
}

// renew orders a certificate if the current one is missing, outdated or due for renewal.
func (j *job) renew(ctx context.Context) error {
	if err := j.discardStaleProgress(ctx); err != nil {
		return err
	}
	if j.cert != nil && !j.cert.isOutdated(j.settings.CAs) && j.orderEntry.stored == nil {
		if err := j.upgradeLegacyEntry(ctx); err != nil {
			return err
		}
		if !j.isDue(ctx) {
			return nil
		}
	}
	if j.need == listed {
		if err := j.requireCheck(ctx); err != nil {
			return err
		}
	}
	now := j.clock.now()
	ca, at, reason := j.selectCA(now)
	if at.After(now) {
		return &rescheduleError{at.Sub(now), reason}
	}
	j.ca = ca
	return j.obtain(ctx)
}

// discardStaleProgress discards the stored order and its backoff if the order was created under different
// settings or marked as unneeded.
func (j *job) discardStaleProgress(ctx context.Context) error {
	m, digest := j.progress, j.settings.digest()
	switch {
	case j.orderEntry.stored == nil || bytes.Equal(m.GetSettingsDigest(), digest):
		m.SettingsDigest = digest
		return nil
	case m.GetSettingsDigest() == nil && m.GetUnneededSince() == nil: // written by 0.2.0: resume it
		m.SettingsDigest = digest
		return j.saveProgress(ctx)
	}
	if err := j.withdrawChallenge(ctx); err != nil {
		return err
	}
	j.progress = &storev1.AcmeOrder{SettingsDigest: digest, Forced: m.GetForced()}
	if m.GetForced() {
		return j.saveProgress(ctx)
	}
	return j.orderEntry.write(ctx, nil)
}

// upgradeLegacyEntry records the current settings in a certificate from 0.2.0, so that a later change is detected.
func (j *job) upgradeLegacyEntry(ctx context.Context) error {
	if !j.cert.isLegacy() {
		return nil
	}
	m, primary := j.cert.message, j.settings.CAs[0]
	m.ConfiguredDirectory, m.ConfiguredProfile = primary.Directory, primary.Profile
	return j.certEntry.write(ctx, m)
}

func (j *job) saveProgress(ctx context.Context) error { return j.orderEntry.write(ctx, j.progress) }

// retire abandons the order for a name that no longer needs a certificate, and removes the certificate after
// unusedRetention.
func (j *job) retire(ctx context.Context) error {
	if err := j.withdrawChallenge(ctx); err != nil {
		return err
	}
	now, since := j.clock.now(), j.progress.GetUnneededSince()
	if since == nil {
		since = timestamppb.New(now)
	}
	if j.cert != nil && now.Before(j.cert.leaf.NotAfter) && now.Before(since.AsTime().Add(unusedRetention)) {
		return j.orderEntry.write(ctx, &storev1.AcmeOrder{UnneededSince: since})
	}
	if err := j.certEntry.write(ctx, nil); err != nil {
		return err
	}
	return j.orderEntry.write(ctx, nil)
}
