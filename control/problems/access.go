package problems

import (
	"fmt"
	"time"
)

// checkCRLs reports expired revocation lists. Nodes still enforce them.
func (u *update) checkCRLs() {
	if u.Config == nil {
		return
	}
	for i, rule := range u.Config.Listener.GetClientAuthRules() {
		end := time.Unix(rule.GetCrlExpires(), 0)
		if rule.GetCrlExpires() == 0 || !u.Now.After(end) {
			continue
		}
		key := fmt.Sprintf("ssl.client_auth[%d].crl_file", i)
		message := fmt.Sprintf("the CRL in %s expired at %s and may lack later revocations: apply the CA's current CRL",
			key, end.UTC().Format(time.RFC3339))
		u.add(&Finding{
			Kind: Certificate, Subject: key, Severity: Warning,
			Title: "A certificate revocation list has expired", Detail: message, Message: message,
		})
	}
}
