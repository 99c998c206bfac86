package check

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/config/syntax"
)

// maxFileBytes limits one file of manifests.
const maxFileBytes = 256 << 20

type objectKey struct{ kind, namespace, name string }

// Objects are the objects of a cluster or of manifests.
type Objects struct {
	byKey map[objectKey]metav1.Object // nil for an object that does not exist
	// get reads a Secret or ConfigMap from the cluster. It is nil for manifests.
	get func(objectKey) (metav1.Object, error)
	// incomplete is set if objects may exist that lookup does not find.
	incomplete bool
	notes      []string
	err        error // the first failure of get
}

// kinds has the kinds that matter, by API version and kind.
var kinds = map[string]func() client.Object{
	"networking.k8s.io/v1 Ingress":      func() client.Object { return new(networkingv1.Ingress) },
	"networking.k8s.io/v1 IngressClass": func() client.Object { return new(networkingv1.IngressClass) },
	"apps/v1 Deployment":                func() client.Object { return new(appsv1.Deployment) },
	"apps/v1 DaemonSet":                 func() client.Object { return new(appsv1.DaemonSet) },
	"v1 Pod":                            func() client.Object { return new(corev1.Pod) },
	"v1 Service":                        func() client.Object { return new(corev1.Service) },
	"v1 Secret":                         func() client.Object { return new(corev1.Secret) },
	"v1 ConfigMap":                      func() client.Object { return new(corev1.ConfigMap) },
}

// all returns the objects of one type, sorted by name.
func all[T metav1.Object](o *Objects) (objects []T) {
	for _, object := range o.byKey {
		if typed, ok := object.(T); ok {
			objects = append(objects, typed)
		}
	}
	slices.SortFunc(objects, func(a, b T) int { return cmp.Compare(nameOf(a), nameOf(b)) })
	return objects
}

func nameOf(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

func (o *Objects) lookup(kind, namespace, name string) metav1.Object {
	key := objectKey{kind, namespace, name}
	object, known := o.byKey[key]
	if known || o.get == nil || kind != "Secret" && kind != "ConfigMap" {
		return object
	}

	object, err := o.get(key)
	switch {
	case apierrors.IsForbidden(err):
		o.incomplete = true
	case client.IgnoreNotFound(err) != nil:
		o.err = cmp.Or(o.err, fmt.Errorf("read %s %s/%s: %w", kind, namespace, name, err))
	}
	o.byKey[key] = object
	return object
}

// ReadCluster lists the objects of a cluster. Secrets and ConfigMaps are read when they are needed.
func ReadCluster(ctx context.Context, c client.Reader) (*Objects, error) {
	o := &Objects{byKey: map[objectKey]metav1.Object{}}
	o.get = func(key objectKey) (metav1.Object, error) {
		if strings.ContainsAny(key.namespace+key.name, "/%") || key.name == "." || key.name == ".." {
			return nil, nil // no object has such a name
		}
		object := kinds["v1 "+key.kind]()
		if err := c.Get(ctx, types.NamespacedName{Namespace: key.namespace, Name: key.name},
			object); err != nil {
			return nil, err
		}
		return object, nil
	}

	for _, k := range []struct {
		kind     string
		list     client.ObjectList
		optional bool
	}{
		{"Ingress", new(networkingv1.IngressList), false},
		{"IngressClass", new(networkingv1.IngressClassList), false},
		{"Service", new(corev1.ServiceList), false},
		{"Pod", new(corev1.PodList), true},
		{"Deployment", new(appsv1.DeploymentList), true},
		{"DaemonSet", new(appsv1.DaemonSetList), true},
	} {
		err := o.list(ctx, c, k.kind, k.list)
		if apierrors.IsForbidden(err) && k.optional {
			o.notes = append(o.notes, "You may not list objects of the kind "+k.kind+
				", so a controller may have been missed.")
		} else if err != nil {
			return nil, fmt.Errorf("list objects of the kind %s in all namespaces (-f reads "+
				"manifests instead): %w",
				k.kind, err)
		}
	}
	return o, nil
}

func (o *Objects) list(ctx context.Context, c client.Reader, kind string, empty client.ObjectList) error {
	for next := ""; ; {
		page := empty.DeepCopyObject().(client.ObjectList)
		if err := c.List(ctx, page, client.Limit(500), client.Continue(next)); err != nil {
			return err
		}
		err := meta.EachListItemWithAlloc(page, func(item runtime.Object) error {
			o.add(kind, item.(client.Object))
			return nil
		})
		if next = page.GetContinue(); next == "" || err != nil {
			return err
		}
	}
}

func (o *Objects) add(kind string, object client.Object) {
	if template := templateOf(object); template != nil && nginxContainer(template) == nil &&
		ownContainer(template) == nil {
		return
	}
	o.byKey[objectKey{kind, object.GetNamespace(), object.GetName()}] = object
}

// ReadFiles reads manifests in YAML or JSON from files, directories, and stdin for "-".
func ReadFiles(paths []string, stdin io.Reader) (*Objects, error) {
	o := &Objects{byKey: map[objectKey]metav1.Object{}, incomplete: true}
	for _, root := range paths {
		var err error
		if root == "-" {
			err = o.read("standard input", stdin)
		} else {
			err = o.readTree(root)
		}
		if err != nil {
			return nil, err
		}
	}
	return o, nil
}

func (o *Objects) readTree(root string) error {
	if info, err := os.Stat(root); err != nil || !info.IsDir() {
		return o.readFile(root)
	}
	// The separator makes WalkDir follow a link to a directory.
	return filepath.WalkDir(root+string(filepath.Separator),
		func(path string, entry fs.DirEntry, err error) error {
			hidden := err == nil && strings.HasPrefix(entry.Name(), ".") &&
				filepath.Clean(path) != filepath.Clean(root)
			switch extension := strings.ToLower(filepath.Ext(path)); {
			case hidden && entry.IsDir():
				return fs.SkipDir
			case err != nil || hidden || entry.IsDir() ||
				!slices.Contains([]string{".yaml", ".yml", ".json"}, extension):
				return err
			}
			return o.readFile(path)
		})
}

func (o *Objects) readFile(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return o.read(path, file)
}

func (o *Objects) read(name string, r io.Reader) error {
	text, err := io.ReadAll(io.LimitReader(r, maxFileBytes+1))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if len(text) > maxFileBytes {
		return fmt.Errorf("%s: larger than %d MiB", name, maxFileBytes>>20)
	}
	// A byte order mark also precedes later documents if files were concatenated.
	text = bytes.ReplaceAll(syntax.ToUTF8(text), []byte("\uFEFF"), nil)
	text = bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), []byte("\r"),
		[]byte("\n"))

	documents := utilyaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text)))
	for n := 1; ; n++ {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = o.addDocument(document)
		}
		if err != nil {
			return fmt.Errorf("%s: document %d: %w", name, n, err)
		}
	}
}

// addDocument adds a YAML document, or a sequence of JSON values.
func (o *Objects) addDocument(document []byte) error {
	var values []json.RawMessage
	for decoder := json.NewDecoder(bytes.NewReader(document)); decoder.More(); {
		var value json.RawMessage
		if decoder.Decode(&value) != nil {
			values = nil
			break
		}
		values = append(values, value)
	}
	if values == nil {
		value, err := yaml.YAMLToJSON(document)
		if err != nil {
			return err
		}
		values = append(values, value)
	}

	for _, value := range values {
		if err := o.addJSON(value); err != nil {
			return err
		}
	}
	return nil
}

func (o *Objects) addJSON(value []byte) error {
	var head struct {
		metav1.TypeMeta
		Items []json.RawMessage
	}
	if json.Unmarshal(value, &head) != nil {
		return nil // a directory may have other YAML files
	}
	for _, item := range head.Items {
		if err := o.addJSON(item); err != nil {
			return err
		}
	}

	create := kinds[head.APIVersion+" "+head.Kind]
	if create == nil && head.Kind == "Ingress" {
		return fmt.Errorf("an Ingress must have the apiVersion networking.k8s.io/v1, not %q",
			head.APIVersion)
	} else if create == nil {
		return nil
	}
	object := create()
	if err := json.Unmarshal(value, object); err != nil {
		return fmt.Errorf("invalid %s: %w", head.Kind, err)
	}

	if object.GetNamespace() == "" && head.Kind != "IngressClass" {
		object.SetNamespace(metav1.NamespaceDefault)
	}
	if secret, ok := object.(*corev1.Secret); ok {
		for key, text := range secret.StringData {
			if secret.Data == nil {
				secret.Data = map[string][]byte{}
			}
			secret.Data[key] = []byte(text)
		}
	}
	if earlier := o.byKey[objectKey{head.Kind, object.GetNamespace(),
		object.GetName()}]; earlier != nil && head.Kind == "Ingress" {
		o.notes = append(o.notes,
			"The files have several Ingresses named "+nameOf(object)+"; only the last was checked.")
	}
	o.add(head.Kind, object)
	return nil
}
