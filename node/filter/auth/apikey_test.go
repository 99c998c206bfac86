package auth

import (
	"net/http"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestAPIKey(t *testing.T) {
	const key = "3f2a9b1c77d04e5f"
	settings := func(header, query string) *resourcev1.Auth {
		return &resourcev1.Auth{
			Method: &resourcev1.Auth_ApiKey{ApiKey: &resourcev1.ApiKeyAuth{Header: header, Query: query, KeysFile: "f"}},
		}
	}
	files := map[string]string{"f": "shop:" + key}
	header, query := newPolicy(t, settings("X-API-Key", ""), files), newPolicy(t, settings("", "key"), files)
	both := newPolicy(t, settings("X-API-Key", "key"), files)
	if header.QueryKey() != "" || query.QueryKey() != "key" {
		t.Error("the secret parameter is not named")
	}
	wantUser(t, "header", header, request(t, "x-api-key: "+key), "shop")
	wantUser(t, "query", query, requestFor(t, "/a?x=1&k%65y=3f2a9b1c77d04e5%66"), "shop")
	wantUser(t, "query instead of header", both, requestFor(t, "/a?key="+key), "shop")
	const byHeader, byQuery = `ApiKey header="X-API-Key"`, `ApiKey query="key"`
	wantRefusal(t, "no key", header, request(t), http.StatusUnauthorized, byHeader)
	wantRefusal(t, "a wrong key", header, request(t, "X-API-Key: 3f2a9b1c77d04e5e"), http.StatusUnauthorized, byHeader)
	wantRefusal(t, "an empty key", header, request(t, "X-API-Key:"), http.StatusUnauthorized, byHeader)
	wantRefusal(t, "two keys", header, request(t, "X-API-Key: "+key, "X-API-Key: x"), http.StatusUnauthorized, byHeader)
	wantRefusal(t, "a key in the query", header, requestFor(t, "/a?key="+key), http.StatusUnauthorized, byHeader)
	wantRefusal(t, "no parameter", query, requestFor(t, "/a"), http.StatusUnauthorized, byQuery)
	wantRefusal(t, "a wrong header", both, requestFor(t, "/a?key="+key, "X-API-Key: x"), http.StatusUnauthorized, byHeader)
}
