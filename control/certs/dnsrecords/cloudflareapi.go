package dnsrecords

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/idna"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/longlock"
)

const cloudflareURL = "https://api.cloudflare.com/client/v4"

// Cloudflare blocks a user who makes more than 1,200 calls in five minutes. A burst and this pace allow 1,000,
// which leaves room for a new leader's burst and for the user's other programs.
const (
	cloudflareBurst = 100
	cloudflarePace  = time.Second / 3
)

// zonePageLifetime, times the number of pages, is how long a list of zones is cached. This bounds the rate of
// listings for an account of any size.
const zonePageLifetime = 10 * time.Second

// CloudflareAPI paces the calls to Cloudflare's API and caches zones. All providers of a process
// must share one, because the rate limit applies to the user, who may have several tokens.
type CloudflareAPI struct {
	client *http.Client

	mu       sync.Mutex // guards nextCall
	nextCall time.Time

	zonesMu longlock.Mutex      // guards zones, and is held during a listing
	zones   map[string]zoneList // by token
}

type zoneList struct {
	byName  map[string]cloudflareZone
	expires time.Time
}

// cloudflareZone is a zone whose name is in Punycode.
type cloudflareZone struct{ ID, Name, Status string }

func (z cloudflareZone) recordsPath() string { return "/zones/" + z.ID + "/dns_records" }

// NewCloudflareAPI returns a client that sends its requests through transport.
func NewCloudflareAPI(transport http.RoundTripper) *CloudflareAPI {
	return &CloudflareAPI{
		client: &http.Client{Transport: transport, Timeout: 30 * time.Second}, zones: map[string]zoneList{},
	}
}

// Provider returns a provider that authenticates with an API token.
func (a *CloudflareAPI) Provider(token string) Provider { return cloudflare{a, token} }

// zoneOf returns the closest enclosing zone that the token can read, or [ErrNoZone].
func (a *CloudflareAPI) zoneOf(ctx context.Context, token, name string) (cloudflareZone, error) {
	a.zonesMu.Lock()
	defer a.zonesMu.Unlock()
	maps.DeleteFunc(a.zones, func(_ string, l zoneList) bool { return time.Now().After(l.expires) })
	if _, ok := a.zones[token]; !ok {
		list, err := a.listZones(ctx, token)
		if err != nil {
			return cloudflareZone{}, err
		}
		a.zones[token] = list
	}

	for suffix := name; suffix != ""; _, suffix, _ = strings.Cut(suffix, ".") {
		if z, ok := a.zones[token].byName[suffix]; ok {
			return z, nil
		}
	}
	return cloudflareZone{}, ErrNoZone
}

func (a *CloudflareAPI) listZones(ctx context.Context, token string) (zoneList, error) {
	byName := map[string]cloudflareZone{}
	for page := 1; ; page++ {
		var zones []cloudflareZone
		pages, err := a.call(ctx, token, http.MethodGet, fmt.Sprint("/zones?per_page=50&page=", page),
			nil, &zones)
		if err != nil {
			return zoneList{}, err
		}
		for _, z := range zones {
			// The API returns internationalized zone names in Unicode, but record names in Punycode.
			z.Name, err = idna.Punycode.ToASCII(strings.ToLower(z.Name))
			if err == nil && byName[z.Name].Status != "active" { // another account may have a pending copy
				byName[z.Name] = z
			}
		}
		if page >= pages {
			return zoneList{byName, time.Now().Add(time.Duration(page) * zonePageLifetime)}, nil
		}
	}
}

// awaitTurn waits until the rate limit allows another call.
func (a *CloudflareAPI) awaitTurn(ctx context.Context) error {
	a.mu.Lock()
	if earliest := time.Now().Add(-cloudflareBurst * cloudflarePace); a.nextCall.Before(earliest) {
		a.nextCall = earliest
	}
	a.nextCall = a.nextCall.Add(cloudflarePace)
	wait := time.Until(a.nextCall)
	a.mu.Unlock()
	return backoff.Sleep(ctx, wait)
}

// call sends content as JSON and decodes the result. Both may be nil. It returns the number of
// pages of a listing.
func (a *CloudflareAPI) call(
	ctx context.Context, token, method, path string, content, result any,
) (pages int, err error) {
	var body []byte
	if content != nil {
		if body, err = json.Marshal(content); err != nil {
			return 0, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, cloudflareURL+path, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true // nothing would close an idle connection

	if err := a.awaitTurn(ctx); err != nil {
		return 0, err
	}
	response, err := a.client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	envelope := struct {
		Result any
		Errors []struct{ Message string }
		Info   struct {
			Pages int `json:"total_pages"`
		} `json:"result_info"`
	}{Result: result}
	err = json.NewDecoder(response.Body).Decode(&envelope)
	switch {
	case len(envelope.Errors) > 0:
		return 0, fmt.Errorf("status %d: %.200q", response.StatusCode, envelope.Errors[0].Message)
	case response.StatusCode != http.StatusOK:
		return 0, fmt.Errorf("status %d", response.StatusCode)
	}
	return envelope.Info.Pages, err
}
