package tracing

import (
	"bytes"
	"strconv"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// OTLP messages are encoded by hand: generated code would allocate about thirty objects per span, and the queue's
// size would be unknown.
// Field numbers come from opentelemetry/proto/trace/v1/trace.proto. The tests decode with the generated code.

const (
	resourceSpansField = 1 // ExportTraceServiceRequest
	resourceField      = 1 // ResourceSpans
	scopeSpansField    = 2
	scopeField         = 1 // ScopeSpans
	spansField         = 2
	attributesField    = 1 // Resource
	scopeNameField     = 1 // InstrumentationScope

	// Span fields.
	traceField, spanField, parentField, nameField, kindField           = 1, 2, 4, 5, 6
	startField, endField, spanAttributesField, linksField, statusField = 7, 8, 9, 13, 15
)

// maxText is the maximum length of an attribute value, in bytes.
const maxText = 1024

func appendMessage(b []byte, field protowire.Number, message []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), message)
}

func appendString(b []byte, field protowire.Number, text string) []byte {
	return protowire.AppendString(protowire.AppendTag(b, field, protowire.BytesType), text)
}

func appendVarint(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

func appendTime(b []byte, field protowire.Number, at time.Time) []byte {
	return protowire.AppendFixed64(protowire.AppendTag(b, field, protowire.Fixed64Type), uint64(at.UnixNano()))
}

func appendSpanHead(b []byte, trace TraceID, id, parent spanID, name string, kind uint64, begun time.Time) []byte {
	b = appendMessage(appendMessage(b, traceField, trace[:]), spanField, id[:])
	if parent != (spanID{}) {
		b = appendMessage(b, parentField, parent[:])
	}
	return appendTime(appendVarint(appendString(b, nameField, name), kindField, kind), startField, begun)
}

func appendEnd(b []byte, at time.Time) []byte { return appendTime(b, endField, at) }

// appendText appends a string attribute unless it is empty. It replaces invalid UTF-8, which would make the
// collector reject the whole batch.
func appendText[T string | []byte](b []byte, key string, value T) []byte {
	return appendKeyText(b, spanAttributesField, key, value)
}

func appendKeyText[T string | []byte](b []byte, field protowire.Number, key string, value T) []byte {
	if len(value) == 0 {
		return b
	}
	if len(value) > maxText || !validText(value) {
		value = T(bytes.ToValidUTF8([]byte(value[:min(len(value), maxText)]), []byte("\uFFFD")))
	}
	// KeyValue: key = 1, value = 2. AnyValue: string_value = 1.
	inner := 1 + protowire.SizeBytes(len(value))
	outer := 1 + protowire.SizeBytes(len(key)) + 1 + protowire.SizeBytes(inner)
	b = protowire.AppendVarint(protowire.AppendTag(b, field, protowire.BytesType), uint64(outer))
	b = protowire.AppendVarint(protowire.AppendTag(appendString(b, 1, key), 2, protowire.BytesType), uint64(inner))
	b = protowire.AppendVarint(protowire.AppendTag(b, 1, protowire.BytesType), uint64(len(value)))
	return append(b, value...)
}

func validText[T string | []byte](value T) bool {
	for i := range len(value) {
		if value[i] >= utf8.RuneSelf {
			return utf8.Valid([]byte(value))
		}
	}
	return true
}

// appendNumber appends an integer attribute unless it is zero.
func appendNumber(b []byte, key string, value int) []byte {
	if value == 0 {
		return b
	}
	inner := 1 + protowire.SizeVarint(uint64(value)) // AnyValue: int_value = 3
	outer := 1 + protowire.SizeBytes(len(key)) + 1 + protowire.SizeBytes(inner)
	b = protowire.AppendVarint(protowire.AppendTag(b, spanAttributesField, protowire.BytesType), uint64(outer))
	b = protowire.AppendVarint(protowire.AppendTag(appendString(b, 1, key), 2, protowire.BytesType), uint64(inner))
	return appendVarint(b, 3, uint64(value))
}

// appendLink appends an OTLP Link message that refers to another span. Its protobuf fields are trace_id = 1 and
// span_id = 2.
func appendLink(b []byte, to spanContext) []byte {
	b = protowire.AppendTag(b, linksField, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(2+len(to.trace)+2+len(to.span)))
	return appendMessage(appendMessage(b, 1, to.trace[:]), 2, to.span[:])
}

// appendStatus marks a span as failed. Status: message = 2, code = 3; code 2 is STATUS_CODE_ERROR.
func appendStatus(b []byte, message string) []byte {
	if len(message) > maxText || !utf8.ValidString(message) {
		message = string(bytes.ToValidUTF8([]byte(message[:min(len(message), maxText)]), []byte("\uFFFD")))
	}
	b = protowire.AppendTag(b, statusField, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(1+protowire.SizeBytes(len(message))+2))
	return appendVarint(appendString(b, 2, message), 3, 2)
}

func statusText(status int) string { return strconv.Itoa(status) }

// appendExport appends an ExportTraceServiceRequest with encoded spans.
func appendExport(b, resource, spans []byte) []byte {
	scope := appendMessage(nil, scopeField, appendString(nil, scopeNameField, "pyserve"))
	inner := len(scope) + len(spans)
	outer := 1 + protowire.SizeBytes(len(resource)) + 1 + protowire.SizeBytes(inner)
	b = protowire.AppendVarint(protowire.AppendTag(b, resourceSpansField, protowire.BytesType), uint64(outer))
	b = appendMessage(b, resourceField, resource)
	b = protowire.AppendVarint(protowire.AppendTag(b, scopeSpansField, protowire.BytesType), uint64(inner))
	return append(append(b, scope...), spans...)
}

// newResource encodes the Resource shared by this process's spans.
func newResource(service, instance string) []byte {
	b := appendKeyText(nil, attributesField, "service.name", service)
	return appendKeyText(b, attributesField, "service.instance.id", instance)
}
