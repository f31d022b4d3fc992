// Config-reload prints the settings under {config}/ at the start and after each change.
package main

import (
	"context"
	"fmt"
	"sort"
	"strings"

	"example/cluster"
)

func main() {
	cluster.Follow(context.Background(), cluster.Connect(), "{config}/", func(settings map[string]string) {
		var pairs []string
		for name, value := range settings {
			pairs = append(pairs, name+"="+value)
		}
		sort.Strings(pairs)
		fmt.Println("config:", strings.Join(pairs, " "))
	})
}
