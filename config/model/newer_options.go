package model

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// version1 holds the highest field or value number of each protobuf message and enum in 0.1.0. That release
// supports all numbers up to this limit and ignores higher numbers.
var version1 = map[protoreflect.Name]int32{
	"Listener": 5, "Certificate": 2, "Route": 21, "FieldMatch": 4, "RateLimit": 6, "Field": 2, "FieldEdits": 3,
	"Redirect": 2, "Respond": 3, "Retries": 5, "Part": 2, "Sticky": 2, "Timeouts": 5, "Pool": 7, "LoadBalancing": 4,
	"OutlierDetection": 8, "CircuitBreaker": 4, "Backend": 4, "BackendTls": 5, "HealthCheck": 8, "StatusRange": 2,
	"PathMatch": 3, "RateKey": 3, "RateScope": 2, "BalancingPolicy": 6, "HashOn": 4, "HealthCheckType": 5,
}

// KeyOf returns a field's config_key mark: its config key if that differs from its name, or else "".
func KeyOf(f protoreflect.FieldDescriptor) string {
	return proto.GetExtension(f.Options(), resourcev1.E_ConfigKey).(string)
}

// keyOfMessage marks a protobuf field that has no config key of its own and uses the key of its enclosing
// message.
const keyOfMessage = "."

// knownMessage indexes a message's known fields by number. It works on encoded resources because reflection
// is several times slower, and a node checks up to 100,000 routes before serving a bundle.
type knownMessage struct {
	name   protoreflect.Name
	fields map[protowire.Number]*knownField
}

type knownField struct {
	name    protoreflect.Name
	option  string           // empty if 0.1.0 has the field
	values  map[int32]string // option name by enum value; nil for other types
	message *knownMessage    // nil for other types
}

// knownResources holds the knownMessage for each resource kind, and the sorted names of all options added since
// 0.1.0.
type knownResources struct {
	messages map[Kind]*knownMessage
	options  []string
}

var known = sync.OnceValue(func() knownResources {
	found := make(map[string]bool)
	describe := func(m proto.Message, keyOf func(protoreflect.FieldDescriptor) string) *knownMessage {
		return describeMessage(m.ProtoReflect().Descriptor(), keyOf, found)
	}
	return knownResources{map[Kind]*knownMessage{
		KindListener:    describe((*resourcev1.Listener)(nil), listenerKey),
		KindCertificate: describe((*resourcev1.Certificate)(nil), keysBelow("ssl")),
		KindRoute:       describe((*resourcev1.Route)(nil), optionKey(RouteOptions)),
		KindPool:        describe((*resourcev1.Pool)(nil), optionKey(PoolOptions)),
		KindDNS:         describe((*resourcev1.DnsRecords)(nil), keysBelow("server.dns")),
		KindRollout:     describe((*resourcev1.Rollout)(nil), keysBelow("server.rollout")),
		KindACME:        describe((*resourcev1.Acme)(nil), keysBelow("ssl.acme")),
		KindText:        {"Text", map[protowire.Number]*knownField{1: {name: "content"}}},
	}, slices.Sorted(maps.Keys(found))}
})

// describeMessage builds the knownMessage for m and records the options added since 0.1.0 in found. keyOf
// returns the config key of a field.
func describeMessage(m protoreflect.MessageDescriptor, keyOf func(protoreflect.FieldDescriptor) string,
	found map[string]bool) *knownMessage {
	known := &knownMessage{m.Name(), make(map[protowire.Number]*knownField)}
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		key, field := keyOf(f), &knownField{name: f.Name()}
		if int32(f.Number()) > version1[m.Name()] {
			field.option, found[key] = key, true
		}
		if enum := f.Enum(); enum != nil {
			field.values = describeValues(enum, key, found)
		}
		if inner := f.Message(); inner != nil && inner.ParentFile().Package() == m.ParentFile().Package() {
			field.message = describeMessage(inner, keysBelow(key), found)
		}
		known.fields[f.Number()] = field
	}
	return known
}

func describeValues(enum protoreflect.EnumDescriptor, key string, found map[string]bool) map[int32]string {
	values := make(map[int32]string)
	for i := range enum.Values().Len() {
		number, option := enum.Values().Get(i).Number(), ""
		if int32(number) > version1[enum.Name()] {
			option = key + ": " + FormatEnum(enum, number)
			found[option] = true
		}
		values[int32(number)] = option
	}
	return values
}

// listenerKey returns the server or ssl key of a Listener field.
func listenerKey(f protoreflect.FieldDescriptor) string {
	switch f.Name() {
	case "min_version", "hsts", "client_auth", "client_auth_rules", "acme", "local_ca", "prefer_acme":
		return keysBelow("ssl")(f)
	}
	return keysBelow("server")(f)
}

// optionKey returns a function that maps a protobuf field to its config key, falling back to the field name.
func optionKey(options []Option) func(protoreflect.FieldDescriptor) string {
	return func(f protoreflect.FieldDescriptor) string {
		for _, o := range options {
			if o.Field.FullName() == f.FullName() {
				return o.Name
			}
		}
		return cmp.Or(KeyOf(f), string(f.Name()))
	}
}

// keysBelow maps a field to its key within section.
func keysBelow(section string) func(protoreflect.FieldDescriptor) string {
	return func(f protoreflect.FieldDescriptor) string {
		switch key := KeyOf(f); key {
		case "":
		case keyOfMessage:
			return section
		default:
			if key[0] == ':' { // describes a form of the section
				return section + key
			}
			return section + "." + key
		}
		return section + "." + string(f.Name())
	}
}

// NewerOptions returns the sorted config keys of the options added since 0.1.0, such as
// "server.timeouts.keep_alive". Route options have no prefix.
func NewerOptions() []string { return known().options }

// AddNewerOptions records in used which [NewerOptions] are set in an encoded resource.
func AddNewerOptions(used map[string]bool, kind Kind, body []byte) {
	if m := known().messages[kind]; m != nil {
		_ = m.check(body, func(option string) { used[option] = true }) // this version encoded it, so all fields are known
	}
}

// ErrNewerVersion means that data comes from a newer version. Its text completes the message of the wrapping
// error.
var ErrNewerVersion = errors.New("which this version does not support: upgrade PyServe")

// CheckKnown returns [ErrNewerVersion] if an encoded resource has an unknown field or enum value at any
// depth. Such a resource must not be served, because the field may be an access rule.
func CheckKnown(kind Kind, body []byte) error {
	m := known().messages[kind]
	if m == nil {
		return fmt.Errorf("resource has kind %.64q, %w", kind, ErrNewerVersion)
	}
	return m.check(body, func(string) {})
}

// check calls use for each option in body that was added since 0.1.0, and returns an error at the first unknown
// field or enum value. It ignores malformed data, which the decoder reports.
func (m *knownMessage) check(body []byte, use func(option string)) error {
	for len(body) > 0 {
		number, wireType, n := protowire.ConsumeTag(body)
		if n < 0 {
			return nil
		}
		body = body[n:]
		if n = protowire.ConsumeFieldValue(number, wireType, body); n < 0 {
			return nil
		}
		f := m.fields[number]
		if f == nil {
			return fmt.Errorf("resource has field %d of %s, %w", number, m.name, ErrNewerVersion)
		}
		if f.option != "" {
			use(f.option)
		}
		if err := f.check(m, wireType, body[:n], use); err != nil {
			return err
		}
		body = body[n:]
	}
	return nil
}

func (f *knownField) check(of *knownMessage, wireType protowire.Type, value []byte, use func(option string)) error {
	if f.message == nil && f.values == nil {
		return nil
	}
	if wireType == protowire.BytesType {
		value, _ = protowire.ConsumeBytes(value)
	}
	if f.message != nil {
		return f.message.check(value, use)
	}
	for len(value) > 0 { // packed repeated field
		number, n := protowire.ConsumeVarint(value)
		if n < 0 {
			return nil
		}
		option, ok := f.values[int32(number)]
		if !ok {
			return fmt.Errorf("resource has value %d of %s.%s, %w", int32(number), of.name, f.name, ErrNewerVersion)
		}
		if option != "" {
			use(option)
		}
		value = value[n:]
	}
	return nil
}
