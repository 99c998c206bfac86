package dnsrecords

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// cloudflare is a [Provider] that uses Cloudflare's API.
type cloudflare struct {
	api   *CloudflareAPI
	token string
}

// cloudflareRecord is a DNS record in the API's format.
type cloudflareRecord struct {
	ID      string `json:"id,omitempty"`
	Type    string `json:"type"`
	Name    string `json:"name"`
	Content string `json:"content"`
	TTL     int    `json:"ttl"` // in seconds
	Proxied bool   `json:"proxied,omitempty"`
}

// automaticTTL is the only TTL of a proxied record.
const automaticTTL = 1

// Present implements [Provider].
func (c cloudflare) Present(ctx context.Context, name, value string) error {
	z, records, err := c.lookup(ctx, name)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(records, isTXT(value)) {
		return nil // the API rejects a duplicate
	}
	ttl := int(model.MinCloudflareTTL / time.Second)
	return c.create(ctx, z, cloudflareRecord{Type: "TXT", Name: name, Content: `"` + value + `"`, TTL: ttl})
}

// Cleanup implements [Provider].
func (c cloudflare) Cleanup(ctx context.Context, name, value string) error {
	z, records, err := c.lookup(ctx, name)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(records, isTXT(value))
	if i < 0 {
		return nil
	}
	return c.delete(ctx, z, records[i])
}

func isTXT(value string) func(cloudflareRecord) bool {
	return func(r cloudflareRecord) bool { return r.Type == "TXT" && strings.Trim(r.Content, `"`) == value }
}

// Replace implements [Provider]. It adds addresses before it deletes any, so the name always resolves. An interrupted
// call leaves a mix of two sets, so only an address that is in none of the sets is foreign.
//
// If the name has a proxied address, new records are proxied too. Otherwise they would reveal the origin.
func (c cloudflare) Replace(
	ctx context.Context, name string, family Family, next Set, earlier ...[]netip.Addr,
) error {
	z, records, err := c.lookup(ctx, name)
	if err != nil {
		return err
	}

	own := slices.Concat(next.Addresses, slices.Concat(earlier...))
	missing := slices.Clone(next.Addresses)
	var outdated []cloudflareRecord
	var foreign []string
	for _, r := range records {
		switch a, _ := netip.ParseAddr(r.Content); {
		case r.Type != string(family) && r.Type != "CNAME":
		case !slices.Contains(own, a):
			foreign = append(foreign, r.Type+" "+r.Content)
		case slices.Contains(next.Addresses, a):
			missing = slices.DeleteFunc(missing, func(m netip.Addr) bool { return m == a })
		default:
			outdated = append(outdated, r)
		}
	}
	if foreign != nil {
		return &ForeignRecordError{name, foreign}
	}

	added := cloudflareRecord{
		Type: string(family), Name: name, TTL: int(max(next.TTL, model.MinCloudflareTTL) / time.Second),
	}
	if slices.ContainsFunc(records, func(r cloudflareRecord) bool { return r.Proxied }) {
		added.Proxied, added.TTL = true, automaticTTL
	}
	for _, a := range missing {
		added.Content = a.String()
		if err := c.create(ctx, z, added); err != nil {
			return err
		}
	}
	for _, r := range outdated {
		if err := c.delete(ctx, z, r); err != nil {
			return err
		}
	}
	return nil
}

// lookup returns a name's zone and its records of all types.
func (c cloudflare) lookup(ctx context.Context, name string) (cloudflareZone, []cloudflareRecord, error) {
	z, err := c.api.zoneOf(ctx, c.token, name)
	if errors.Is(err, ErrNoZone) {
		return z, nil, fmt.Errorf("%s: %w: give the Cloudflare token Zone:Read and DNS:Edit for the zone", name, err)
	} else if err != nil {
		return z, nil, fmt.Errorf("find the zone of %s at Cloudflare: %w", name, err)
	}

	var records []cloudflareRecord
	query := url.Values{"name": {name}, "per_page": {"1000"}}
	if _, err := c.api.call(ctx, c.token, http.MethodGet, z.recordsPath()+"?"+query.Encode(), nil,
		&records); err != nil {
		return z, nil, fmt.Errorf("list the records of %s at Cloudflare: %w", name, err)
	}
	return z, records, nil
}

func (c cloudflare) create(ctx context.Context, z cloudflareZone, r cloudflareRecord) error {
	name := r.Name
	r.Name = strings.TrimSuffix(name, "."+z.Name)
	if name == z.Name {
		r.Name = "@"
	}
	if _, err := c.api.call(ctx, c.token, http.MethodPost, z.recordsPath(), r, nil); err != nil {
		return fmt.Errorf("update %s at Cloudflare: %w", name, err)
	}
	return nil
}

func (c cloudflare) delete(ctx context.Context, z cloudflareZone, r cloudflareRecord) error {
	if _, err := c.api.call(ctx, c.token, http.MethodDelete, z.recordsPath()+"/"+r.ID, nil, nil); err != nil {
		return fmt.Errorf("update %s at Cloudflare: %w", r.Name, err)
	}
	return nil
}
