// Counter adds 1 to a counter for each line of its input. Usage: seq 3 | go run ./counter KEY
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	"example/cluster"
	pb "example/quorate/v1"
)

func main() {
	kv := cluster.Connect()
	key := []byte(os.Args[1])
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		request := &pb.IncrementRequest{Session: cluster.NewSession(), Key: key, Delta: 1}
		reply, err := kv.Increment(context.Background(), request)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(reply.Value)
	}
}
