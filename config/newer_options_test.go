package config

import (
	"encoding/json"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pyserve/pyserve/e2e/testenv"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestVersion1IsTheReleasedSchema(t *testing.T) {
	released, err := exec.Command("git", "show", testenv.Commit(t, "0.1.0")+":proto/pyserve/resource/v1/resource.proto").Output()
	if err != nil {
		t.Fatal(err)
	}
	comments := regexp.MustCompile(`//.*`)
	types := regexp.MustCompile(`(?ms)^(message|enum) (\w+) \{(.*?)^\}`)
	numbers := regexp.MustCompile(`= (\d+);`)
	found := make(map[protoreflect.Name]int32)
	for _, m := range types.FindAllStringSubmatch(comments.ReplaceAllString(string(released), ""), -1) {
		var used []int
		for _, n := range numbers.FindAllStringSubmatch(m[3], -1) {
			number, _ := strconv.Atoi(n[1])
			used = append(used, number)
		}
		highest := slices.Max(used)
		if m[1] == "message" {
			used = append(used, 0)
		}
		if len(used) != highest+1 {
			t.Errorf("the numbers of %s have gaps: %d", m[2], used)
		}
		found[protoreflect.Name(m[2])] = int32(highest)
	}
	if !maps.Equal(found, version1) {
		t.Errorf("0.1.0 has %v", found)
	}
}

func TestEveryNewerOptionIsAConfigKey(t *testing.T) {
	var schema map[string]any
	if err := json.Unmarshal(Schema(), &schema); err != nil {
		t.Fatal(err)
	}
	keys := make(map[string]bool)
	addSchemaKeys(keys, "", schema)
	declared := slices.Collect(maps.Values(fieldKeys))
	for _, option := range NewerOptions() {
		key, _, _ := strings.Cut(option, ": ")
		last := key[strings.LastIndex(key, ".")+1:]
		if !keys[key] && !keys["server.reverse_proxy."+key] && !slices.Contains(declared, last) {
			t.Errorf("%s is not a key of the config file: write the key in fieldKeys, or in the option's declaration", option)
		}
	}
}

func addSchemaKeys(keys map[string]bool, path string, schema any) {
	switch s := schema.(type) {
	case []any:
		for _, one := range s {
			addSchemaKeys(keys, path, one)
		}
	case map[string]any:
		for _, inner := range []string{"items", "anyOf", "additionalProperties"} {
			addSchemaKeys(keys, path, s[inner])
		}
		properties, _ := s["properties"].(map[string]any)
		for name, property := range properties {
			keys[path+name] = true
			addSchemaKeys(keys, path+name+".", property)
		}
	}
}

func TestNewerOptionsOfDocuments(t *testing.T) {
	const route = "path: /a, host: b, "
	for document, want := range map[string][]string{
		"server: {reverse_proxy: [{" + route + "methods: [GET], timeouts: {idle: 5s}, sticky: {ttl: 1h}}]}":                  nil,
		"server: {reverse_proxy: [{" + route + "rewrite_redirects: true, timeouts: {keep_alive: 60s}}]}":                     nil,
		"server: {reverse_proxy: [{" + route + "rewrite_redirects: false}]}":                                                 {"rewrite_redirects"},
		"server: {defaults: {timeouts: {keep_alive: 5s}}, reverse_proxy: [{" + route + "}]}":                                 {"timeouts.keep_alive"},
		"server: {defaults: {error_pages: {404: a.html}}, reverse_proxy: [{" + route + "error_pages: off}]}":                 {"server.defaults.error_pages"},
		"server: {timeouts: {keep_alive: 5s}, reverse_proxy: [{" + route + "}]}":                                             {"server.timeouts", "server.timeouts.keep_alive"},
		"server: {reverse_proxy: [{" + route + "sticky: {same_site: strict}}, {path: /b, host: b, rewrite_redirects: off}]}": {"rewrite_redirects", "sticky.same_site", "sticky.same_site: strict"},
	} {
		resources, used := mustParse(t, document, map[string][]byte{"a.html": []byte("page")}), make(map[string]bool)
		AddNewerOptions(used, KindListener, encode(t, resources.Listener))
		for _, route := range resources.Routes {
			AddNewerOptions(used, KindRoute, encode(t, route))
		}
		if got := slices.Sorted(maps.Keys(used)); !slices.Equal(got, want) {
			t.Errorf("%s\n uses %q, want %q", document, got, want)
		}
	}
}

func encode(t *testing.T, resource proto.Message) []byte {
	t.Helper()
	body, err := proto.Marshal(resource)
	if err != nil {
		t.Fatal(err)
	}
	return body
}

func TestUnknownFieldsAndValuesAreRefused(t *testing.T) {
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	field := &resourcev1.FieldMatch{Name: "a"}
	field.ProtoReflect().SetUnknown(unknown)
	for want, body := range map[string][]byte{
		"field 999 of FieldMatch":      encode(t, &resourcev1.Route{Headers: []*resourcev1.FieldMatch{{}, field}}),
		"value 99 of Sticky.same_site": encode(t, &resourcev1.Route{Sticky: &resourcev1.Sticky{SameSite: 99}}),
		"value 100 of Route.match":     encode(t, &resourcev1.Route{Match: 100}),
	} {
		if err := CheckKnown(KindRoute, body); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if err := CheckKnown("wasm", nil); err == nil {
		t.Error("an unknown kind is accepted")
	}
	if err := CheckKnown(KindRoute, encode(t, &resourcev1.Route{Path: "/", Match: 1, Sticky: &resourcev1.Sticky{SameSite: 3}})); err != nil {
		t.Error(err)
	}
}
