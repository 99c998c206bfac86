// Package teams lets several owners share one cluster. An admin gives each team a [Grant]. [Check] validates
// a team's resources against it, and [State.Join] merges all owners' resources into one revision, so nodes
// are unaware of teams. [Split] recovers the owners' configs from a stored revision.
//
// Except for [Registry], which stores the grants, the package is pure. Package apply rolls the revisions
// out, and package api authorizes a team's calls.
package teams

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/syntax"
)

// maxGrantItems limits the length of each list in a grant.
const maxGrantItems = 200

// Grant lists what a team may serve and contact. Its methods require a normalized grant.
type Grant struct {
	// Hosts holds host names and wildcards.
	Hosts []string
	// Paths holds path prefixes, which apply to every host. If it is empty, all paths are granted.
	Paths []string
	// Backends lists the networks, host names and wildcards that the team may use as backends. If it is empty,
	// any address is allowed.
	Backends []string
	// Allow holds the sockets, directories and discovery names that the team may use, as KIND:NAME.
	Allow []string
}

var validName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,62}$`)

// CheckName validates a team's name.
func CheckName(name string) error {
	if !validName.MatchString(name) {
		return fmt.Errorf("invalid team name %.80q: must be 1 to 63 characters of a-z 0-9 _ - "+
			"and start with a letter or digit", name)
	}
	return nil
}

// Qualify returns the cluster-wide name of a team's route, pool or service. It returns name if team is empty.
func Qualify(team, name string) string {
	if team == "" {
		return name
	}
	return team + "/" + name
}

// Owns reports whether a cluster-wide name belongs to a team.
func Owns(team, name string) bool { return strings.HasPrefix(name, team+"/") }

// Normalize validates g and returns it with canonical, sorted lists.
func (g Grant) Normalize() (Grant, error) {
	if len(g.Hosts) == 0 {
		return Grant{}, errors.New("--hosts must list at least one host")
	}
	var errs [4]error
	g.Hosts, errs[0] = normalize("--hosts", g.Hosts, normalizeHost)
	g.Paths, errs[1] = normalize("--paths", g.Paths, normalizePath)
	g.Backends, errs[2] = normalize("--backends", g.Backends, normalizeBackend)
	g.Allow, errs[3] = normalize("--allow", g.Allow, normalizeAllowed)
	if slices.Contains(g.Paths, "/") {
		g.Paths = nil
	}
	return g, errors.Join(errs[:]...)
}

func normalize(flag string, items []string, one func(string) (string, error)) (out []string, err error) {
	if len(items) > maxGrantItems {
		return nil, fmt.Errorf("%s: too many items: %d (limit %d)", flag, len(items), maxGrantItems)
	}
	for _, item := range items {
		if item = strings.TrimSpace(item); item == "" || len(item) > 255 {
			return nil, fmt.Errorf("%s: each item must be 1 to 255 bytes long", flag)
		}
		canonical, err := one(item)
		if err != nil {
			return nil, fmt.Errorf("%s: invalid item %q: %w", flag, item, err)
		}
		out = append(out, canonical)
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

var validHost = regexp.MustCompile(`^(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*$`)

func normalizeHost(host string) (string, error) {
	if ip, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return ip.String(), nil
	}
	if host = canonicalName(host); !validHost.MatchString(host) {
		return "", errors.New("must be an ASCII host name such as shop.example.com or *.example.com, without a port")
	}
	return host, nil
}

func canonicalName(host string) string { return strings.ToLower(strings.TrimRight(host, ".")) }

func normalizePath(prefix string) (string, error) {
	if !strings.HasPrefix(prefix, "/") || strings.ContainsAny(prefix, "*?#") {
		return "", errors.New("must be a path prefix such as /shop")
	}
	normal, err := syntax.NormalizePath(prefix)
	if normal != "/" {
		normal = strings.TrimSuffix(normal, "/")
	}
	return normal, err
}

func normalizeBackend(item string) (string, error) {
	if ip, err := netip.ParseAddr(item); err == nil {
		return netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()).String(), nil
	}
	if network, err := netip.ParsePrefix(item); err == nil {
		return network.Masked().String(), nil
	}
	if name := canonicalName(item); validHost.MatchString(name) && !isNumeric(name) {
		return name, nil
	}
	return "", errors.New("must be a network such as 10.1.0.0/16, an IP address or a host name, without a port")
}

func normalizeAllowed(item string) (string, error) {
	switch kind, name, _ := strings.Cut(item, ":"); kind {
	case "unix", "dir":
		if !path.IsAbs(name) {
			return "", errors.New("path must be absolute")
		}
		return kind + ":" + path.Clean(name), nil
	case "srv", "consul", "kubernetes":
		if _, err := path.Match(name, ""); err != nil || name == "" || kind == "kubernetes" && !strings.Contains(name, "/") {
			return "", errors.New("must be a name or pattern such as consul:shop-* or kubernetes:shop/*")
		}
		return item, nil
	}
	return "", errors.New(`must start with "unix:", "dir:", "srv:", "consul:" or "kubernetes:"`)
}

// Covers reports whether the grant includes both host, a canonical host name or wildcard, and the normalized
// path.
func (g Grant) Covers(host, path string) bool { return g.CoversHost(host) && g.coversPath(path) }

// CoversHost reports whether the grant includes host, a canonical host name or wildcard.
func (g Grant) CoversHost(host string) bool {
	return slices.ContainsFunc(g.Hosts, func(granted string) bool { return hostContains(granted, host) })
}

func (g Grant) coversPath(path string) bool {
	return len(g.Paths) == 0 || slices.ContainsFunc(g.Paths, func(prefix string) bool { return pathContains(prefix, path) })
}

// Overlap returns a host and path that both grants contain, or "".
func (g Grant) Overlap(other Grant) string {
	host, ok := common(g.Hosts, other.Hosts, hostContains)
	prefix, shared := common(g.pathReadings(), orElse(other.Paths, "/"), pathContains)
	if !shared {
		prefix, shared = common(g.Paths, other.pathReadings(), pathContains)
	}
	if !ok || !shared {
		return ""
	}
	return host + strings.TrimSuffix(prefix, "/")
}

var segmentParameters = regexp.MustCompile(`;[^/]*`)

// pathReadings returns the granted prefixes, also without segment parameters: a node routes /blog;v=1 to /blog unless
// a route names the parameter.
func (g Grant) pathReadings() []string {
	all := slices.Clone(orElse(g.Paths, "/"))
	for _, prefix := range g.Paths {
		if strings.Contains(prefix, ";") {
			all = append(all, path.Clean(segmentParameters.ReplaceAllString(prefix, "")))
		}
	}
	return all
}

// common returns an item from either list that is contained in an item from the other.
func common(a, b []string, contains func(outer, inner string) bool) (string, bool) {
	for _, x := range a {
		for _, y := range b {
			switch {
			case contains(x, y):
				return y, true
			case contains(y, x):
				return x, true
			}
		}
	}
	return "", false
}

func orElse(list []string, item string) []string {
	if len(list) == 0 {
		return []string{item}
	}
	return list
}

// hostContains reports whether outer matches every host that inner matches. The empty pattern matches all hosts.
func hostContains(outer, inner string) bool {
	suffix, wildcard := strings.CutPrefix(outer, "*")
	return outer == "" || outer == inner || wildcard && len(inner) > len(suffix) && strings.HasSuffix(inner, suffix)
}

// pathContains reports whether path equals prefix or is below it.
func pathContains(prefix, path string) bool {
	rest, ok := strings.CutPrefix(path, prefix)
	return ok && (prefix == "/" || rest == "" || rest[0] == '/')
}
