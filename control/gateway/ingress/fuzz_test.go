package ingress_test

import (
	"regexp"
	"strings"
	"testing"

	table "github.com/pyserve/pyserve/control/gateway/nginx"
)

// No value of an annotation or a path may invalidate the config, or change the routes of another host.
func FuzzAnnotations(f *testing.F) {
	var names []string
	for line := range strings.Lines(table.Reference()) {
		first, _, _ := strings.Cut(line, "` |")
		names = append(names, regexp.MustCompile("[a-z0-9-]{6,}").FindAllString(first, -1)...)
	}
	// The seeds give every annotation each of these values.
	for _, value := range []string{
		"true", "0", "99999999999", "/", "a b",
		"\"}\n- {path: /, hosts: [good], priority: 9, port: 1}", "{env: HOME}", "${x} $1 {1} $",
		"https://a/\r\nX: 1", "*.good", "\x00\xff", "(", "//a/../%zz", strings.Repeat("a", 5000),
	} {
		f.Add(uint8(255), value, "/a(.*)")
		f.Add(uint8(0), "true", "/"+value)
	}

	f.Fuzz(func(t *testing.T, index uint8, value, path string) {
		chosen := names
		if int(index) < len(names) {
			chosen = names[index : index+1]
		}
		for _, c := range []*cluster{newCluster(t), newNginxCluster(t)} {
			c.services("ns/app", "ns/canary")
			c.users("ns/users", "auth")
			c.site("good")
			for _, name := range chosen {
				login := []string{"auth-url=http://auth"}
				if strings.Contains("auth-type auth-secret-type auth-realm", name) {
					login = []string{"auth-type=basic", "auth-secret=users"}
				}
				c.site(name)
				c.annotated(name+"-fuzzed", rules(rule(name, "ImplementationSpecific / canary")),
					append(login,
						"enable-cors=true", "affinity=cookie", "rewrite-target=/$1", "limit-rps=1",
						"canary="+map[bool]string{true: "true"}[strings.HasPrefix(name, "canary")],
						name+"="+value)...)
				c.ingresses[len(c.ingresses)-1].Spec.Rules[0].HTTP.Paths[0].Path = path
			}
			c.serve()
			c.expect("good/ app")
		}
	})
}
