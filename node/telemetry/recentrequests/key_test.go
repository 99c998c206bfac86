package recentrequests

import "testing"

func TestKeySurvivesEncoding(t *testing.T) {
	asked := &SampledFields{Headers: []string{"x-version"}, Parameters: []string{"beta"}}
	in := Key{
		Listener:  []byte("main"),
		Method:    []byte("OPTIONS"),
		Announced: []byte("PUT"),
		Host:      []byte("a.example.com"),
		Path:      []byte("/x"),
		Encrypted: true,
	}
	in.AddField(asked, []byte("X-Version"), []byte("2"))
	in.AddField(asked, []byte("Cookie"), []byte("session=secret"))
	in.AddQuery(asked, []byte("token=secret&b%65ta=1&beta=2"))
	encoded := in.Append(nil)
	var k Key
	k.Read(encoded)
	if string(k.Listener) != "main" || string(k.Method) != "OPTIONS" || string(k.Announced) != "PUT" ||
		string(k.Host) != "a.example.com" || string(k.Path) != "/x" || !k.Encrypted {
		t.Errorf("the key is %+v", k)
	}
	k.Compare(asked.Parameters)
	if i := k.Lookup("X-VERSION", 0); i != 0 || string(k.Value(i)) != "2" ||
		k.Lookup("x-version", 1) != -1 || k.Lookup("x-other", 0) != -1 {
		t.Error("the field is not as it was")
	}
	if query, present := k.Query(); string(query) != "b%65ta=1&beta=2" || !present || k.Unsure() {
		t.Errorf("the query is %q", query)
	}
	if k.Lookup("cookie", 0) != -1 || !k.Unsure() {
		t.Error("a value that was not kept is taken for missing")
	}
	k.Compare([]string{"token"})
	if k.Query(); !k.Unsure() {
		t.Error("a parameter that was not kept is taken for missing")
	}
	if k.Lacks("cookie") || k.Lacks("x-version") || !k.Lacks("authorization") ||
		k.LacksParameter("token") || k.LacksParameter("beta") || !k.LacksParameter("key") {
		t.Error("Lacks is wrong")
	}
}

func TestLongValuesAreNotKept(t *testing.T) {
	asked := &SampledFields{Headers: []string{"x-long"}, Parameters: []string{"long"}}
	var k Key
	k.AddField(asked, []byte("x-long"), make([]byte, maxValue+1))
	k.AddQuery(asked, append([]byte("long="), make([]byte, maxValue)...))
	if k.Compare(nil); k.Lookup("x-long", 0) != -1 || !k.Unsure() {
		t.Error("the field is taken for missing")
	}
	if k.Compare(asked.Parameters); len(k.query) > 0 {
		t.Error("the parameter is kept")
	}
	if k.Query(); !k.Unsure() {
		t.Error("the parameter is taken for missing")
	}
}
