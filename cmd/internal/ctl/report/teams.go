package report

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type teamOutput struct {
	Name     string   `json:"name"`
	Hosts    []string `json:"hosts"`
	Paths    []string `json:"paths"`
	Backends []string `json:"backends"`
	Allow    []string `json:"allow"`
	Routes   uint32   `json:"routes"`
	Created  string   `json:"created"`
}

// GetTeams returns the named teams, or all teams visible to the caller.
func GetTeams(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	m, err := c.ListTeams(ctx, &operatorv1.ListTeamsRequest{})
	if err != nil {
		return output.View{}, client.RPCError(err)
	}
	teams := []teamOutput{}
	for _, t := range m.GetTeams() {
		g := t.GetGrant()
		teams = append(teams, teamOutput{
			t.GetName(), g.GetHosts(), output.OrEmpty(g.GetPaths()), output.OrEmpty(g.GetBackends()),
			output.OrEmpty(g.GetAllow()), t.GetRoutes(), t.GetCreated().AsTime().Format(time.RFC3339),
		})
	}
	teams, err = selectByName("team", teams, names, func(t teamOutput, name string) bool { return t.Name == name })
	const head = "NAME HOSTS PATHS BACKENDS ALLOW ROUTES"
	return output.List("teams", teams, func(t teamOutput) string { return t.Name }, head, func(t teamOutput) []string {
		return []string{
			t.Name, output.JoinList(t.Hosts, f.Wide()), cmp.Or(strings.Join(t.Paths, ","), "/"),
			cmp.Or(output.JoinList(t.Backends, f.Wide()), "any"), output.JoinList(t.Allow, f.Wide()), fmt.Sprint(t.Routes),
		}
	}), err
}

// teamColumn returns the heading of a trailing TEAM column, or "" if no row has a team.
func teamColumn[T any](rows []T, team func(T) string) string {
	for _, row := range rows {
		if team(row) != "" {
			return " TEAM"
		}
	}
	return ""
}
