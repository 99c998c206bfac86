package syntax

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"
)

// Setting is an *Option of any type.
type Setting interface {
	Located
	IsSet() bool
	IsEmpty() bool
	Equal(other Setting) bool
	// Assign sets the option to a copy of other, which must have the same type.
	Assign(other Setting)
	// Any returns the value.
	Any() any
}

func (o *Option[V]) Where() Place { return o.At }

func (o *Option[V]) IsEmpty() bool { return reflect.ValueOf(&o.Value).Elem().IsZero() }

func (o *Option[V]) Assign(other Setting) { *o = *other.(*Option[V]) }

func (o *Option[V]) Equal(other Setting) bool {
	a, b := any(o.Value), any(other.(*Option[V]).Value)
	if message, ok := a.(proto.Message); ok {
		return proto.Equal(message, b.(proto.Message))
	}
	return reflect.DeepEqual(a, b)
}

func (o *Option[V]) Any() any { return o.Value }

// Option is an optional value and its position. The zero value is unset.
type Option[V any] struct {
	Value V
	At    Place
}

func (o *Option[V]) IsSet() bool { return o.At.IsSet() }

// Or returns the value, or initial if the option is unset.
func (o *Option[V]) Or(initial V) V {
	if o.IsSet() {
		return o.Value
	}
	return initial
}

// Take sets the option to the result of parse, unless parse returns false.
func (o *Option[V]) Take(v Value, parse func(Value) (V, bool)) {
	if x, ok := parse(v); ok {
		*o = Option[V]{x, v.Where()}
	}
}

// OptionAt returns an option with the given value and position.
func OptionAt[V any](v V, at Place) Option[V] { return Option[V]{v, at} }

// TakeUnlessOff is like Take, but sets the option to the off argument if v is "false", "off" or "no".
func (o *Option[V]) TakeUnlessOff(d Decoder, v Value, off V, parse func(Value) (V, bool)) {
	if d.base().IsOff(v) {
		*o = Option[V]{off, v.Where()}
		return
	}
	o.Take(v, parse)
}

func (r *Reader) IsOff(v Value) bool {
	if r.RecordsShape(v, func() Shape { return Shape{"enum": []any{false, "off", "Off", "OFF", "no", "No", "NO"}} }) {
		return false
	}
	return isWord(v.Node, "off", "false", "no")
}

// IsOn reports whether v is "true", "on" or "yes".
func (r *Reader) IsOn(v Value) bool {
	return !r.RecordsShape(v, func() Shape { return BooleanShape }) && isWord(v.Node, "on", "true", "yes")
}

// isWord reports whether node is one of words, unquoted and in any case.
func isWord(node *yaml.Node, words ...string) bool {
	return node.Kind == yaml.ScalarNode && (node.Tag == BoolTag || node.Tag == StringTag) && isPlain(node) &&
		slices.Contains(words, strings.ToLower(node.Value))
}

// Parser reads a value. It returns false after reporting a problem. Each As method returns a Parser for
// [Option.Take] that calls the corresponding Reader method with the given arguments.
type Parser[V any] = func(Value) (V, bool)

func (r *Reader) AsText(form string) Parser[string] {
	return func(v Value) (string, bool) { return r.Text(v, form) }
}

func (r *Reader) AsTemplate(form string) Parser[string] {
	return func(v Value) (string, bool) { return r.Template(v, form) }
}

func (r *Reader) AsFilePath(what string) Parser[string] {
	return func(v Value) (string, bool) { return r.FilePath(v, what) }
}

func (r *Reader) AsChoice(words ...string) Parser[string] {
	return func(v Value) (string, bool) { return r.Choice(v, words) }
}

func (r *Reader) AsUint32(least, most uint32) Parser[uint32] {
	return func(v Value) (uint32, bool) { return r.Uint32(v, least, most) }
}

func (r *Reader) AsBytes(least, most uint64) Parser[uint64] {
	return func(v Value) (uint64, bool) { return r.Bytes(v, least, most) }
}

func (r *Reader) AsDuration(least, most time.Duration) Parser[time.Duration] {
	return func(v Value) (time.Duration, bool) { return r.Duration(v, least, most) }
}

func (r *Reader) AsSet(form string, most int, item Parser[string]) Parser[[]string] {
	return func(v Value) ([]string, bool) { return r.Set(v, form, most, item) }
}
