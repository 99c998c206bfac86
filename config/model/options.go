package model

import (
	"cmp"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Option is a route option as stored in a Route or Pool.
type Option struct {
	// Name is the option's config key.
	Name  string
	Field protoreflect.FieldDescriptor
	// NeedsBackend marks an option that the explain command omits for redirect and fixed-response routes.
	NeedsBackend bool

	fieldName protoreflect.Name // field name, if it differs from Name
	index     int               // field index in the Go struct
	withFiles bool              // the option applies to files despite NeedsBackend
	isLimit   bool              // explain lists the option first
	implicit  bool              // explain shows the option's effect instead of its value
}

// RouteOptions and PoolOptions list the options of Route and Pool in display order. Every field that is not in
// matchFields is an option, so a new option needs no entry in this package.
var (
	RouteOptions = optionsOf((*resourcev1.Route)(nil))
	PoolOptions  = optionsOf((*resourcev1.Pool)(nil))
)

// matchFields are the fields that select requests and backends, or that the parser derives from other options.
var matchFields = []protoreflect.Name{
	"path", "match", "hosts", "listeners", "methods", "headers", "query", "clients", "priority", "rank", "order", "host_condition",
	"pool", "split", "backends", "forward_path", "strip_prefix", "respond_variables", "tcp",
	"path_condition", "request_variables", "sha1_passwords",
}

// listedOptions come first in diffs and explanations. Other options follow in field order.
var listedOptions = []Option{
	{Name: "strip_path", implicit: true},
	{Name: "preserve_host", implicit: true},
	{Name: "timeouts", NeedsBackend: true},
	{Name: "https"},
	{Name: "ip"},
	{Name: "rate_limit", isLimit: true},
	{Name: "auth"},
	{Name: "max_body_bytes", isLimit: true},
	{Name: "rewrite_redirects", NeedsBackend: true, fieldName: "keep_backend_urls"},
	{Name: "rewrite", NeedsBackend: true, withFiles: true},
	{Name: "request_headers", implicit: true},
	{Name: "response_headers"},
	{Name: "redirect", implicit: true},
	{Name: "respond", implicit: true},
	{Name: "retries", NeedsBackend: true},
	{Name: "sticky", NeedsBackend: true},
	{Name: "health_check", implicit: true},
	{Name: "tls", implicit: true},
	{Name: "grpc_web", NeedsBackend: true},
	{Name: "buffering", NeedsBackend: true},
	{Name: "mirror", NeedsBackend: true},
	{Name: "cors"},
	{Name: "compression", NeedsBackend: true, withFiles: true},
	{Name: "cache", NeedsBackend: true},
}

func optionsOf(resource proto.Message) (options []Option) {
	fields := resource.ProtoReflect().Descriptor().Fields()
	all := slices.Clone(listedOptions)
	for i := range fields.Len() {
		all = append(all, Option{Name: string(fields.Get(i).Name())})
	}
	seen := slices.Clone(matchFields)
	for _, o := range all {
		name := cmp.Or(o.fieldName, protoreflect.Name(o.Name))
		if o.Field = fields.ByName(name); o.Field == nil || slices.Contains(seen, name) {
			continue
		}
		o.index, o.isLimit = goFieldIndex(o.Field), o.isLimit || restrictsAccess(o.Field)
		options, seen = append(options, o), append(seen, name)
	}
	return options
}

// IsSet reports whether a route or pool, which may be nil, sets the option. It avoids protoreflect's Has, which is
// several times slower in diffs of 100,000 routes.
func (o *Option) IsSet(resource proto.Message) bool {
	v := reflect.ValueOf(resource)
	return !v.IsNil() && !v.Elem().Field(o.index).IsZero()
}
