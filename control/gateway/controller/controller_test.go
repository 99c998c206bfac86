package controller

import (
	"strings"
	"testing"

	"go.uber.org/goleak"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// parse decodes an object. Its namespace is "ns" unless it is a class.
func parse(t testing.TB, text string) client.Object {
	t.Helper()
	var header metav1.TypeMeta
	if err := yaml.Unmarshal([]byte(text), &header); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	for _, k := range kinds {
		if kindOf(k.object) == header.Kind {
			object := newObject(k.object.(client.Object))
			if err := yaml.UnmarshalStrict([]byte(text), object); err != nil {
				t.Fatalf("%v in %s", err, text)
			}
			if !strings.HasSuffix(header.Kind, "Class") {
				object.SetNamespace("ns")
			}
			return object
		}
	}
	t.Fatalf("unknown kind in %s", text)
	return nil
}

// cachesWith returns the stores that informers would have filled with the objects.
func cachesWith(t testing.TB, objects ...string) caches {
	t.Helper()
	c := caches{}
	for _, k := range kinds {
		c[kindOf(k.object)] = toolscache.NewIndexer(toolscache.MetaNamespaceKeyFunc, toolscache.Indexers{groupIndex: groupOf})
	}
	for _, text := range objects {
		put(t, c, text)
	}
	return c
}

func put(t testing.TB, c caches, text string) client.Object {
	t.Helper()
	object := parse(t, text)
	if err := c[kindOf(object)].Add(object); err != nil {
		t.Fatal(err)
	}
	return object
}
