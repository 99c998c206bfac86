package acme

import (
	"context"
	"errors"
	"fmt"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// accountLife is how old an account must be to be replaced when the authority has ended it. An authority that ends the next one at once has a
// reason, which a person must ask for.
const accountLife = 24 * time.Hour

// account returns the cluster's account at an authority, and creates it if there is none. The key is stored first: an authority
// that knows the key already returns its account (RFC 8555 section 7.3).
func (e *Engine) account(ctx context.Context, a *authority, email string) (rfc8555.Account, error) {
	a.accountMu.Lock()
	defer a.accountMu.Unlock()
	stored, m := e.entry(a.accountKey()), &storev1.AcmeAccount{}
	found, err := stored.read(m)
	if err != nil {
		return rfc8555.Account{}, &storeError{err}
	}
	if !found {
		key, err := newKey()
		if err != nil {
			return rfc8555.Account{}, err
		}
		m = &storev1.AcmeAccount{Directory: a.Directory, EabKeyId: a.KeyID, Key: key, Created: timestamppb.New(e.clock.now())}
		if err := stored.write(ctx, m); err != nil {
			return rfc8555.Account{}, err
		}
	}
	key, err := parseKey(m.GetKey())
	if err != nil {
		return rfc8555.Account{}, &storeError{fmt.Errorf("the stored key of the account at %s cannot be read: %w", a.Directory, err)}
	}
	account := rfc8555.Account{Status: rfc8555.StatusValid, Location: m.GetUrl(), PrivateKey: key, TermsOfServiceAgreed: true}
	if email != "" {
		account.Contact = []string{"mailto:" + email}
	}
	switch {
	case m.GetUrl() == "":
		account, err = e.register(ctx, a, account)
	case m.GetEmail() != email:
		// A refused address is no reason to issue no certificates.
		if _, err := a.client.UpdateAccount(ctx, account); err != nil {
			e.options.Logger.Warn("the certificate authority did not accept the new email address of the account", "authority", a.Directory, "error", err)
		}
	default:
		return account, nil
	}
	if err != nil {
		return rfc8555.Account{}, err
	}
	m.Url, m.Email = account.Location, email
	return account, stored.write(ctx, m)
}

// register creates the account at the authority.
func (e *Engine) register(ctx context.Context, a *authority, account rfc8555.Account) (rfc8555.Account, error) {
	account.Status = ""
	if a.KeyID != "" {
		if err := account.SetExternalAccountBinding(ctx, a.client, rfc8555.EAB{KeyID: a.KeyID, MACKey: a.MACKey}); err != nil {
			return account, err
		}
	}
	created, err := a.client.NewAccount(ctx, account)
	if err != nil {
		return account, fmt.Errorf("create an account: %w", err)
	}
	if created.Location == "" {
		return account, errors.New("create an account: the response has no address of the account")
	}
	return created, nil
}

// checkAccount is called when the authority has refused a request, perhaps because of the account itself. If the account has ended, it prepares a
// new one and returns true.
func (e *Engine) checkAccount(ctx context.Context, a *authority, account rfc8555.Account) (ended bool, err error) {
	a.accountMu.Lock()
	defer a.accountMu.Unlock()
	stored, m := e.entry(a.accountKey()), &storev1.AcmeAccount{}
	if found, err := stored.read(m); err != nil || !found || m.GetUrl() != account.Location {
		return true, err // another name has replaced the account
	}
	current, err := a.client.GetAccount(ctx, account)
	problem, refused := errors.AsType[rfc8555.Problem](err)
	switch {
	case err == nil && (current.Status == rfc8555.StatusValid || current.Status == ""):
		return false, nil
	case refused && problem.Type == rfc8555.ProblemTypeAccountDoesNotExist:
		e.options.Logger.Warn("the certificate authority does not know the account any more: creating it again", "authority", a.Directory)
		m.Url = ""
		return true, stored.write(ctx, m)
	case err != nil && !(refused && problem.Type == rfc8555.ProblemTypeUnauthorized):
		return false, err
	case e.clock.now().Sub(m.GetCreated().AsTime()) < accountLife:
		return false, problemOfName(fmt.Sprintf("the authority has ended the account %s, which is less than a day old: ask the authority for the reason", account.Location))
	}
	e.options.Logger.Warn("the certificate authority has ended the account: creating a new one", "authority", a.Directory, "account", account.Location)
	return true, stored.write(ctx, nil)
}
