package http2

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"
	"pgregory.net/rapid"
)

func text(f *Fields) string {
	var b strings.Builder
	for i := range f.Len() {
		name, value := f.At(i)
		fmt.Fprintf(&b, "%s: %s\n", name, value)
	}
	return b.String()
}

// TestDecoderReadsLibraryOutput compares with golang.org/x/net/http2/hpack, which uses Huffman codes
// and the dynamic table.
func TestDecoderReadsLibraryOutput(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var wire bytes.Buffer
		encoder, d := hpack.NewEncoder(&wire), decoder{limit: 1 << 20}
		names := rapid.SliceOfN(rapid.StringN(0, 10, 40), 1, 20).Draw(t, "names")
		for range rapid.IntRange(1, 10).Draw(t, "sections") {
			wire.Reset()
			if rapid.IntRange(0, 3).Draw(t, "resize") == 0 {
				encoder.SetMaxDynamicTableSize(uint32(rapid.IntRange(0, tableSize).Draw(t, "size")))
			}
			var want strings.Builder
			for range rapid.IntRange(0, 20).Draw(t, "fields") {
				f := hpack.HeaderField{
					Name: rapid.SampledFrom(names).Draw(t, "name"), Value: rapid.StringN(0, 300, 3000).Draw(t, "value"),
					Sensitive: rapid.Bool().Draw(t, "sensitive"),
				}
				if rapid.Bool().Draw(t, "static") {
					s := rapid.SampledFrom(staticTable[:]).Draw(t, "entry")
					f.Name, f.Value = s.name, s.value
				}
				encoder.WriteField(f)
				fmt.Fprintf(&want, "%s: %s\n", f.Name, f.Value)
			}
			var got Fields
			if err := d.decode(wire.Bytes(), &got); err != nil || text(&got) != want.String() {
				t.Fatalf("%v\n%q\nwant\n%q", err, text(&got), want.String())
			}
		}
	})
}

func TestLibraryReadsOurEncoder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		block, want := []byte(nil), ""
		for range rapid.IntRange(0, 20).Draw(t, "fields") {
			f := rapid.SampledFrom(staticTable[:]).Draw(t, "entry")
			if rapid.Bool().Draw(t, "other value") {
				f.value = rapid.StringN(0, 300, 3000).Draw(t, "value")
			}
			if rapid.Bool().Draw(t, "other name") {
				f.name = rapid.StringN(1, 200, 1000).Draw(t, "name")
			}
			name := []byte(f.name)
			for i, c := range name {
				if 'A' <= c && c <= 'Z' {
					name[i] += 'a' - 'A'
				}
			}
			want += string(name) + ": " + f.value + "\n"
			for i, c := range name {
				if 'a' <= c && c <= 'z' && rapid.Bool().Draw(t, "upper case") {
					name[i] -= 'a' - 'A'
				}
			}
			block = AppendField(block, name, []byte(f.value))
		}
		got := ""
		d := hpack.NewDecoder(0, func(f hpack.HeaderField) { got += f.Name + ": " + f.Value + "\n" })
		if _, err := d.Write(block); err != nil || got != want {
			t.Fatalf("%v\n%q\nwant\n%q", err, got, want)
		}
	})
}

func TestEncoderUsesStaticTable(t *testing.T) {
	for i, f := range staticTable {
		got := AppendField(nil, []byte(strings.ToUpper(f.name)), []byte(f.value))
		want := []byte{0x80 | byte(i+1)}
		if i >= lastPseudo {
			want = AppendString(AppendInteger(nil, 0, 4, uint64(i+1)), []byte(f.value))
		}
		if !bytes.Equal(got, want) {
			t.Errorf("%s: %s is encoded as %x, want %x", f.name, f.value, got, want)
		}
	}
}

func FuzzDecoder(f *testing.F) {
	f.Add([]byte("\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff")) // RFC 7541 appendix C.4.1
	f.Add([]byte("\x3f\xe1\x1f\x40\x01a\x01b\xbe"))
	f.Fuzz(func(t *testing.T, block []byte) {
		var want []string
		size, library := 0, hpack.NewDecoder(tableSize, nil)
		library.SetEmitFunc(func(f hpack.HeaderField) {
			if size += len(f.Name) + len(f.Value) + fieldOverhead; size <= 1<<16 {
				want = append(want, f.Name+": "+f.Value+"\n")
			}
		})
		_, errLibrary := library.Write(block)
		if errLibrary == nil {
			errLibrary = library.Close()
		}
		d, got := decoder{limit: 1 << 16}, Fields{}
		err := d.decode(block, &got)
		if err == nil && errLibrary != nil { // the library also accepts a table size update between headers
			t.Fatalf("%q: %v, and the library: %v", block, err, errLibrary)
		}
		if err == nil && text(&got) != strings.Join(want, "") {
			t.Fatalf("%q:\n%q\nthe library:\n%q", block, text(&got), want)
		}
	})
}

func TestLargeSections(t *testing.T) {
	// Each byte references a 4,000-byte header.
	block := append([]byte("\x40\x01a"), AppendString(nil, bytes.Repeat([]byte("v"), 4000))...)
	block = append(block, bytes.Repeat([]byte{0x80 | 62}, 1<<20)...)
	d, got := decoder{limit: 64 << 10}, Fields{}
	if err := d.decode(block, &got); err != nil || !got.TooLarge || got.Len() != 16 || cap(got.text) > 256<<10 {
		t.Errorf("%v, %d fields, %d bytes of memory", err, got.Len(), cap(got.text))
	}
	// The table is still correct afterwards.
	got.Reset()
	if err := d.decode(append([]byte{0x80 | 62}, "\x40\x01b\x01c"...), &got); err != nil || got.Len() != 2 || got.TooLarge {
		t.Errorf("%v, %d fields", err, got.Len())
	}
}

func BenchmarkDecode(b *testing.B) {
	var wire bytes.Buffer
	encoder := hpack.NewEncoder(&wire)
	for range 2 {
		wire.Reset()
		for _, f := range [][2]string{
			{":status", "200"},
			{"content-type", "application/grpc"},
			{"grpc-accept-encoding", "gzip"},
			{"date", "Mon, 21 Dec 2026 10:00:00 GMT"},
			{"x-request-id", "0123456789abcdef"},
		} {
			encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
		}
	}
	var d decoder
	d.limit = 1 << 16
	var f Fields
	for b.Loop() {
		f.Reset()
		d.decode(wire.Bytes(), &f)
	}
}
