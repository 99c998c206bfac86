package main

import "testing"

func TestRepeatedListenFlag(t *testing.T) {
	for _, c := range []struct {
		values     []string
		want       string
		overridden bool
	}{
		{[]string{":1", "db=:2"}, ":1,db=:2", false},
		{[]string{":1", ":2"}, ":2", true},
		{[]string{":1,db=:2", "main=:3"}, "db=:2,main=:3", true},
		{[]string{":1,db=:2", ""}, "", true},
		{[]string{":1,:2"}, ":1,:2", false},
	} {
		f := listenFlag{list: new(string)}
		for _, value := range c.values {
			if err := f.Set(value); err != nil {
				t.Fatal(err)
			}
		}
		if f.String() != c.want || f.Overridden() != c.overridden {
			t.Errorf("%q: got %q, overridden %v; want %q, %v", c.values, f.String(), f.Overridden(), c.want, c.overridden)
		}
	}
}
