package auth

import (
	"fmt"
	"net/http"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestKnownCredentialsDoNotAllocate(t *testing.T) {
	testenv.SkipIfRace(t, "it allocates")
	const key = "3f2a9b1c77d04e5f"
	apiKey := &resourcev1.Auth{Method: &resourcev1.Auth_ApiKey{ApiKey: &resourcev1.ApiKeyAuth{Header: "X-Key", KeysFile: "f"}}}
	for name, c := range map[string]struct {
		policy *Policy
		header string
	}{
		"token":      {jwtPolicy(t, nil), signed(t, rs256, claims(), byRSA)},
		"long token": {jwtPolicy(t, nil), signed(t, rs256, claims("groups", strings.Repeat("g", 4000)), byRSA)},
		"password":   {newPolicy(t, basicSettings("f"), map[string]string{"f": "ann:" + annsHash}), login("ann", "secret")},
		"API key":    {newPolicy(t, apiKey, map[string]string{"f": "ann:" + key}), "X-Key: " + key},
	} {
		r := request(t, c.header)
		if n := testing.AllocsPerRun(100, func() { wantUser(t, name, c.policy, r, "ann") }); n != 0 {
			t.Errorf("%s: %v allocations per request, want 0", name, n)
		}
	}
}

func TestCacheSizeFollowsBudgetAndActiveUsers(t *testing.T) {
	const users = 40_000
	now, key := time.Now(), newHashKey()
	large := []Field{{Name: "X-Groups", Value: make([]byte, 4<<10)}}
	for name, c := range map[string]struct {
		budget      int64
		fields      []Field
		lifetime    time.Duration // a user arrives every second
		least, most int
	}{
		"256 MiB":      {256 << 20, nil, users * time.Second, users, users},
		"16 MiB":       {16 << 20, nil, users * time.Second, 8000, 10_000},
		"large claims": {256 << 20, large, users * time.Second, 3500, 4096},
		"short tokens": {256 << 20, nil, 1000 * time.Second, 1000, 2500},
	} {
		set := NewSet(nil)
		set.SizeCaches(c.budget)
		for i := range users {
			at, h := now.Add(time.Duration(i)*time.Second), key.hash(fmt.Append(nil, i))
			v := verified{identity: Identity{User: "ann", ID: "idp ann", Fields: c.fields}, expires: at.Add(c.lifetime)}
			set.tokens.put(h, v, at)
			if i%10 == 0 { // as by concurrent requests
				set.tokens.put(h, v, at)
			}
		}
		if n := len(set.tokens.entries); n < c.least || n > c.most {
			t.Errorf("%s: %d entries, want %d to %d", name, n, c.least, c.most)
		}
	}
}

func TestCacheReturnsWhatWasStored(t *testing.T) {
	fields := []Field{{Name: "X-User", Value: []byte("ann")}, {Name: "X-Groups"}}
	for _, want := range []verified{
		{},
		{identity: Identity{User: "ann"}},
		{identity: Identity{ID: "issuer client"}},
		{identity: Identity{User: "ann", ID: "issuer ann"}, version: 1<<64 - 1},
		{identity: Identity{User: "ann@example.com", ID: "issuer 17"}},
		{identity: Identity{User: "joann", ID: "ann"}},
		{identity: Identity{User: "ann", Fields: fields}},
		{identity: Identity{Cookies: []string{"a=b"}}},
		{renew: 1234},
	} {
		want.expires = time.Unix(4e9, 0)
		c := newCache()
		c.put(credentialsHash{1}, want, time.Now())
		if got, _ := c.get(credentialsHash{1}); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if got, ok := c.get(credentialsHash{0: 1, 15: 1}); ok {
			t.Errorf("another hash: got %+v, want no entry", got)
		}
	}
}

func TestCacheMemoryPerToken(t *testing.T) {
	const users, limit = 40_000, 200
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	c, key, now := newCache(), newHashKey(), time.Now()

	before := heap()
	for i := range users {
		user := fmt.Sprintf("%032x", i)
		id := Identity{User: user, ID: "https://login.example.com/realms/shop " + user}
		c.put(key.hash([]byte(user)), verified{identity: id, expires: now.Add(time.Hour)}, now)
	}
	if got := (heap() - before) / int64(len(c.entries)); got > limit {
		t.Errorf("a token takes %d bytes, want at most %d", got, limit)
	}
	runtime.KeepAlive(c)
}

func TestPoliciesDoNotShareResults(t *testing.T) {
	set := NewSet(nil)
	policy := func(settings *resourcev1.Auth) *Policy {
		p, err := set.New(settings, filesOf(map[string]string{"keys": issuerKeys().set, "a": "ann:" + annsHash, "b": "bob:" + annsHash}))
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	audience := func(name string) *Policy {
		return policy(&resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{Audience: name, JwksFile: "keys"}}})
	}
	token, password := request(t, signed(t, rs256, claims(), byRSA)), request(t, login("ann", "secret"))
	wantUser(t, "the token's audience", audience("shop"), token, "ann")
	wantRefusal(t, "another audience", audience("admin"), token, http.StatusUnauthorized, bearerChallenge+`, error="invalid_token"`)
	wantUser(t, "the user's file", policy(basicSettings("a")), password, "ann")
	wantRefusal(t, "another file", policy(basicSettings("b")), password, http.StatusUnauthorized, `Basic realm="Staff", charset="UTF-8"`)
}
