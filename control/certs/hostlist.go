package certs

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/net/idna"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// Limits of the response from ssl.acme.hosts_url.
const (
	maxListedNames = 8000
	maxListBytes   = 4 << 20
	listTimeout    = 30 * time.Second
)

// hostList is what the leader knows of ssl.acme.hosts_url. The zero value is a list that has not been fetched yet.
type hostList struct {
	names []string // sorted
	// complete reports whether a name that is missing from names is no longer needed.
	complete bool
	// problem describes what was wrong with the last response. It quotes neither the URL nor the response.
	problem string
	// failed reports whether the last response was unusable as a whole.
	failed bool
}

// errEmptyList is the result of a list without entries.
var errEmptyList = errors.New("the list is empty")

// refresh fetches the list. After a failure, the result has the names of l. certifiable reports whether the CA may
// certify a name.
func (l hostList) refresh(ctx context.Context, url string, certifiable func(string) bool) hostList {
	body, err := fetchList(ctx, url)
	if err == nil {
		var next hostList
		if next, err = parseList(body, certifiable); err == nil {
			return next
		}
	}
	l.problem = err.Error() + "; the known names are kept"
	l.failed = len(l.names) > 0 || !errors.Is(err, errEmptyList) // a new service has no customers yet
	return l
}

func fetchList(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, errors.New("invalid URL")
	}
	transport := &http.Transport{DisableKeepAlives: true}
	defer transport.CloseIdleConnections() // cancels a pending dial
	client := &http.Client{Transport: transport, Timeout: listTimeout, CheckRedirect: func(r *http.Request, via []*http.Request) error {
		if r.Header.Del("Referer"); len(via) > 5 { // the header would reveal the query
			return http.ErrUseLastResponse
		}
		return nil
	}}
	response, err := client.Do(request)
	if err != nil {
		return nil, fetchError(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %d", response.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxListBytes+1))
	switch {
	case err != nil:
		return nil, fetchError(err)
	case len(body) > maxListBytes:
		return nil, fmt.Errorf("the list is too large (limit %d MiB)", maxListBytes>>20)
	}
	return body, nil
}

// fetchError returns the part of an HTTP client's error that quotes neither the URL nor the response.
func fetchError(err error) error {
	if e, ok := errors.AsType[*net.OpError](err); ok {
		return e
	}
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return e
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("timed out after %v", listTimeout)
	}
	return errors.New("the response is malformed or incomplete")
}

// parseList parses one name per line, or a JSON array. It skips invalid entries. A body with more invalid entries than
// names may be an error message, so the result is incomplete.
func parseList(body []byte, certifiable func(string) bool) (l hostList, err error) {
	body, _ = yamltext.DecodeUTF16(body)
	body = bytes.TrimPrefix(body, []byte("\uFEFF"))
	entries, unit := strings.Lines(string(body)), "line"
	switch start := bytes.TrimSpace(body); {
	case bytes.HasPrefix(start, []byte("<")):
		return l, errors.New("the response is HTML, not a list of names")
	case bytes.HasPrefix(start, []byte("[")):
		var array []string
		if err := json.Unmarshal(body, &array); err != nil && !errors.As(err, new(*json.UnmarshalTypeError)) {
			return l, errors.New("the response is malformed or incomplete JSON")
		}
		entries, unit = slices.Values(array), "element" // an element of another type is empty
	}
	position, invalid, firstInvalid := 0, 0, 0
	for entry := range entries {
		position++
		if unit == "line" {
			if entry, _, _ = strings.Cut(entry, "#"); strings.TrimSpace(entry) == "" {
				continue
			}
		}
		if name, ok := listedName(entry); ok && certifiable(name) {
			l.names = append(l.names, name)
		} else if invalid++; invalid == 1 {
			firstInvalid = position
		}
	}
	l.complete = invalid < len(l.names)
	slices.Sort(l.names)
	switch l.names = slices.Compact(l.names); {
	case len(l.names) == 0 && invalid == 0:
		return hostList{}, errEmptyList
	case len(l.names) == 0:
		return hostList{}, errors.New("the list has no valid name")
	case len(l.names) > maxListedNames:
		return hostList{}, fmt.Errorf("the list has too many names: %d (limit %d)", len(l.names), maxListedNames)
	case invalid > 0:
		l.problem = fmt.Sprintf("%s %d is not a valid public host name (%d skipped)", unit, firstInvalid, invalid)
	}
	return l, nil
}

// listedName returns the canonical form of a host name with at least two labels.
func listedName(entry string) (name string, ok bool) {
	name = strings.TrimSpace(entry)
	if strings.ContainsFunc(name, func(c rune) bool { return c >= utf8.RuneSelf }) {
		var err error
		if name, err = idna.Lookup.ToASCII(name); err != nil || !utf8.ValidString(entry) {
			return "", false
		}
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	dot := strings.LastIndexByte(name, '.')
	return name, dot > 0 && strings.Trim(name[dot+1:], "0123456789") != "" && syntax.CheckHostName(name) == nil
}
