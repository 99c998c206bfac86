package report

import (
	"strings"
	"testing"

	"google.golang.org/grpc/status"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestSelectRoutes(t *testing.T) {
	shop, blog := []string{"shop.example", "www.shop.example"}, []string{"blog.example"}
	routes := []*operatorv1.RouteSummary{
		{Name: "default", Path: "/"},
		{Name: "docs", Path: "/docs"},
		{Name: "blog-api", Path: "/api", Hosts: blog},
		{Name: "shop", Path: "/", Hosts: shop},
		{Name: "shop-api", Path: "/api", Hosts: shop},
		{Name: "cart-read", Path: "/cart", Hosts: shop},
		{Name: "cart-write", Path: "/cart", Hosts: shop},
	}
	for _, tt := range []struct{ target, servedBy, want string }{
		{"shop", "", "shop"},
		{"shop.example", "", "shop shop-api cart-read cart-write"},
		{"BLOG.example:8443", "", "blog-api"},
		{"https://blog.example", "", "blog-api"},
		{"https://www.shop.example/", "", "shop shop-api cart-read cart-write"},
		{"https://shop.example/api/?x=1", "", "shop-api"},
		{"blog.example/api", "", "blog-api"},
		{"/docs/", "", "docs"},
		{"/cart", "", "cart-read cart-write"},
		{"/docs/intro", "docs", "docs"},
		{"https://shop.example/sale", "shop", "shop"},
		{"https://shpo.example", "default", "NotFound"},
		{"https://shpo.example/", "default", "NotFound"},
		{"/api", "", "FailedPrecondition"},
		{"/dosc", "default", "NotFound"},
		{"http://other.example/x", "", "NotFound"},
		{"shpo", "default", "NotFound"},
		{"", "default", "NotFound"},
		{"http://", "default", "NotFound"},
		{"a b [GET]", "default", "NotFound"},
	} {
		names, err := SelectRoutes(t.Context(), &listingServer{routes: routes, servedBy: tt.servedBy}, tt.target)
		got := strings.Join(names, " ")
		if err != nil {
			got = status.Code(err).String()
		}
		if got != tt.want {
			t.Errorf("selectRoutes(%q) = %q, %v; want %q", tt.target, names, err, tt.want)
		}
	}
}

func TestSelectRoutesByNameInTeamConfig(t *testing.T) {
	routes := []*operatorv1.RouteSummary{{Name: "shop/api", Team: "shop"}, {Name: "blog/api", Team: "blog"}}
	names, err := SelectRoutes(t.Context(), &listingServer{routes: routes[:1]}, "api")
	if strings.Join(names, " ") != "shop/api" {
		t.Errorf("one team: got %q, %v; want shop/api", names, err)
	}
	if names, err := SelectRoutes(t.Context(), &listingServer{routes: routes}, "api"); err == nil {
		t.Errorf("two teams: got %q, want an error", names)
	}
}
