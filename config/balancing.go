package config

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// balancingPolicies are the policies that a document may name: all values of the enum.
var balancingPolicies = enumWords(resourcev1.BalancingPolicy(0).Descriptor())

// hashPolicies select a backend by a hash of the request. They accept the key hash, and ignore slow_start. A test
// compares them with the declarations in node/upstream/balance.
var hashPolicies = []resourcev1.BalancingPolicy{
	resourcev1.BalancingPolicy_BALANCING_POLICY_RING_HASH,
	resourcev1.BalancingPolicy_BALANCING_POLICY_MAGLEV,
}

// enumWords returns the words for all values of an enum but the first, which is UNSPECIFIED.
func enumWords(e protoreflect.EnumDescriptor) []string {
	var words []string
	for i := 1; i < e.Values().Len(); i++ {
		words = append(words, model.FormatEnum(e, e.Values().Get(i).Number()))
	}
	return words
}

// enumerate returns "a, b or c" for the conjunction "or".
func enumerate(words []string, conjunction string) string {
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " " + conjunction + " " + words[last]
}

// hashPolicyNames returns "ring_hash and maglev".
func hashPolicyNames() string {
	var words []string
	for _, p := range hashPolicies {
		words = append(words, model.FormatEnum(p.Descriptor(), p.Number()))
	}
	return enumerate(words, "and")
}

var balancingSection = section[resourcev1.LoadBalancing]{
	form: "a mapping such as {policy: least_request}",
	keys: []key[resourcev1.LoadBalancing]{
		{name: "policy", form: enumerate(balancingPolicies, "or"), initial: "round_robin", about: "how a backend is selected; all policies use the weights",
			read: func(r *reader, v value, l *resourcev1.LoadBalancing) {
				if word, ok := r.choice(v, balancingPolicies); ok {
					l.Policy = resourcev1.BalancingPolicy(resourcev1.BalancingPolicy_value["BALANCING_POLICY_"+strings.ToUpper(word)])
				}
			}},
		{name: "hash", form: "section", about: "with " + hashPolicyNames() + ": the part of the request that selects the backend; the default is the client's address",
			read: func(r *reader, v value, l *resourcev1.LoadBalancing) { r.hash(v, l) }},
		{name: "panic_percent", form: "number, 0 to 100", initial: "1", about: "if a smaller percentage of the backends is healthy, requests go to all of them; with the default, this happens if none is healthy; 0: unhealthy backends are never used",
			read: func(r *reader, v value, l *resourcev1.LoadBalancing) {
				l.PanicPercent = new(uint32)
				r.count(v, 100, l.PanicPercent)
			}},
	},
}

var hashSection = section[resourcev1.LoadBalancing]{
	form: "a mapping such as {on: header, name: X-User}",
	keys: []key[resourcev1.LoadBalancing]{
		{name: "on", form: "client_ip, header, cookie or path", initial: "client_ip", about: "client_ip: the client's address, as in X-Real-IP; header and cookie: the value of the one in `name`, or the client's address if the request has none; path: the path without the query",
			read: func(r *reader, v value, l *resourcev1.LoadBalancing) {
				if word, ok := r.choice(v, []string{"client_ip", "header", "cookie", "path"}); ok {
					l.HashOn = resourcev1.HashOn(resourcev1.HashOn_value["HASH_ON_"+strings.ToUpper(word)])
				}
			}},
		{name: "name", form: "name of a header or cookie", about: "the name of the header or cookie",
			read: func(r *reader, v value, l *resourcev1.LoadBalancing) {
				if name, ok := r.token(v, "a name such as X-User"); ok {
					l.HashName = name
				}
			}},
	},
}

// loadBalancing reads a load_balancing section. It returns nil for the defaults, even if they are written.
func (r *reader) loadBalancing(v value) (*resourcev1.LoadBalancing, bool) {
	before := r.errorCount()
	l := &resourcev1.LoadBalancing{}
	if !balancingSection.read(r, v, l) || r.errorCount() != before {
		return nil, false
	}
	if model.PanicPercentOf(l) == model.DefaultPanicPercent {
		l.PanicPercent = nil
	}
	if slices.Contains(hashPolicies, l.Policy) {
		if l.HashOn == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
			l.HashOn = resourcev1.HashOn_HASH_ON_CLIENT_IP
		}
		return l, true
	}
	if l.HashOn != resourcev1.HashOn_HASH_ON_UNSPECIFIED {
		r.errorf(v, "hash is for the policies %s: write one of them, or delete hash", hashPolicyNames())
		return nil, false
	}
	if l.Policy == resourcev1.BalancingPolicy_BALANCING_POLICY_UNSPECIFIED {
		l.Policy = resourcev1.BalancingPolicy_BALANCING_POLICY_ROUND_ROBIN
	}
	if l.Policy == resourcev1.BalancingPolicy_BALANCING_POLICY_ROUND_ROBIN && l.PanicPercent == nil {
		return nil, true
	}
	return l, true
}

// hash reads a hash section.
func (r *reader) hash(v value, l *resourcev1.LoadBalancing) {
	before := r.errorCount()
	if !hashSection.read(r, v, l) || r.errorCount() != before {
		return
	}
	switch l.HashOn {
	case resourcev1.HashOn_HASH_ON_HEADER:
		l.HashName = strings.ToLower(l.HashName)
		if l.HashName == "" {
			r.errorf(v, "on: header needs the header's name: write {on: header, name: X-User}")
		}
	case resourcev1.HashOn_HASH_ON_COOKIE:
		if l.HashName == "" {
			r.errorf(v, "on: cookie needs the cookie's name: write {on: cookie, name: session}")
		}
	default:
		if l.HashName != "" {
			r.errorf(v, "name is for on: header and on: cookie: write one of them, or delete name")
		}
		if l.HashOn == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
			l.HashOn = resourcev1.HashOn_HASH_ON_CLIENT_IP
		}
	}
}

// token reads the name of a header field or cookie (RFC 9110 section 5.6.2, RFC 6265 section 4.1.1).
func (r *reader) token(v value, form string) (string, bool) {
	const longest = 256
	name, ok := r.text(v, form)
	if !ok {
		return "", false
	}
	for _, c := range name {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && !strings.ContainsRune("!#$%&'*+-.^_`|~", c) {
			r.errorf(v, "%s is not the name of a header or cookie: write letters, digits, - and _", quote(name))
			return "", false
		}
	}
	if name == "" || len(name) > longest {
		r.errorf(v, "a name has 1 to %d characters: write %s", longest, form)
		return "", false
	}
	return name, true
}

// The bounds of slow starts.
const leastSlowStart, mostSlowStart = time.Second, time.Hour

// slowStart reads the duration of a slow start. It returns nil for 0, which is no slow start.
func (r *reader) slowStart(v value) (*durationpb.Duration, bool) {
	d, ok := r.duration(v, 0, mostSlowStart)
	switch {
	case !ok:
		return nil, false
	case d == 0:
		return nil, true
	case d < leastSlowStart:
		r.errorf(v, "%s is too short to have an effect: write 1s or more, or 0s for no slow start", visible.Duration(d))
		return nil, false
	}
	return durationpb.New(d), true
}
