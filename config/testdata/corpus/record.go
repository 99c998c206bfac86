// Command record runs in the source tree of a release. It reads the corpus as JSON and prints a result for each config.
package main

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
)

func main() {
	var corpus struct {
		Cases []struct{ Name, Config string }
		Files map[string][]byte
	}
	if err := json.NewDecoder(os.Stdin).Decode(&corpus); err != nil {
		log.Fatal(err)
	}
	for _, c := range corpus.Cases {
		resources, _ := config.Parse([]byte(c.Config), func(name string) ([]byte, error) {
			if data, ok := corpus.Files[path.Base(name)]; ok {
				return data, nil
			}
			return nil, fs.ErrNotExist
		})
		if resources == nil {
			fmt.Println("refused", c.Name)
			continue
		}
		b, err := bundle.Encode(resources)
		if err != nil {
			log.Fatalf("%s: %v", c.Name, err)
		}
		fmt.Println(b.Digest().String(), c.Name)
	}
}
