package model

import (
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestFieldsThatHoldFilesAreMarked(t *testing.T) {
	suspicious := regexp.MustCompile(`(^|_)(file|pem|sha256|secret|token|password)$`)
	protoregistry.GlobalTypes.RangeMessages(func(m protoreflect.MessageType) bool {
		if m.Descriptor().ParentFile().Package() != "pyserve.resource.v1" || m.Descriptor().Name() == "Text" {
			return true
		}
		for i, fields := 0, m.Descriptor().Fields(); i < fields.Len(); i++ {
			f := fields.Get(i)
			if (f.Kind() == protoreflect.BytesKind || suspicious.MatchString(string(f.Name()))) && ContentOf(f) == 0 {
				t.Errorf("%s: got no (content) mark, want one from marks.proto", f.FullName())
			}
			if ContentOf(f) != 0 && f.Message() == nil && (f.IsList() || f.ContainingOneof() != nil) {
				t.Errorf("%s: got a (content) mark on a list, oneof or optional field, want a plain field", f.FullName())
			}
			if restrictsAccess(f) && AccessIndex(string(f.Name())) < 0 {
				t.Errorf("%s: got the mark (restricts_access), want it only on options of Route", f.FullName())
			}
		}
		return true
	})
}

// A team's route inherits the cluster's access options, and only the team's secrets are redacted in its output.
func TestAccessOptionsKeepCredentialsInFiles(t *testing.T) {
	for _, o := range AccessOptions {
		if o.Field.Message() == nil || o.Field.IsList() {
			t.Fatalf("%s: got a list or scalar, want a message", o.Name)
		}
		for _, f := range markedFieldsOf(o.Field.ContainingMessage()) {
			if f.descriptor == o.Field && f.contents&^(1<<resourcev1.Content_CONTENT_PEM) != FileContent {
				t.Errorf("%s: got the content marks %b, want only CONTENT_FILE and CA certificates", o.Name, f.contents)
			}
		}
	}
}

func TestSentTextsAreNamedByConfigKey(t *testing.T) {
	fields := func(name string) []*resourcev1.Field { return []*resourcev1.Field{{Name: name, Value: "v"}} }
	route := &resourcev1.Route{
		RequestHeaders: &resourcev1.FieldEdits{
			Set: fields("A"), Add: fields("B"), Remove: []string{"C"}, Replace: []*resourcev1.FieldReplacement{{Name: "D"}},
		},
		Respond: &resourcev1.Respond{Body: "v"},
		Rewrite: &resourcev1.Rewrite{To: "/", Query: &resourcev1.QueryEdits{Set: fields("q")}},
	}
	pool := &resourcev1.Pool{HealthCheck: &resourcev1.HealthCheck{Headers: fields("h"), Send: "v"}}
	var got []string
	for _, text := range slices.Concat(SentTexts(route), ProbeTexts(pool)) {
		got = append(got, text.Key+"="+*text.Text)
	}
	want := []string{"request_headers: A=v", "request_headers: B=v", "respond: body=v", "rewrite: query q=v",
		"health_check: headers h=v", SendKey + "=v"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
