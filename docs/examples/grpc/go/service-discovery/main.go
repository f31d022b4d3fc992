// Service-discovery registers an instance of the service "web", and prints all instances whenever
// they change. Usage: go run ./service-discovery ID ADDRESS
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sort"
	"strings"
	"time"

	"example/cluster"
	pb "example/quorate/v1"

	"github.com/google/uuid"
)

const ttl = 15 * time.Second
const prefix = "{services}/web/"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	kv := cluster.Connect()
	key, address := []byte(prefix+os.Args[1]), []byte(os.Args[2])
	leaseKey, ttlMs := []byte("{services}/leases/"+uuid.NewString()), uint64(ttl.Milliseconds())
	grant, err := kv.Grant(ctx, &pb.GrantRequest{Session: cluster.NewSession(), Key: leaseKey, TtlMs: ttlMs})
	if err != nil {
		log.Fatal(err)
	}
	put := &pb.PutRequest{Session: cluster.NewSession(), Key: key, Value: address, Lease: grant.Lease}
	if _, err := kv.Put(ctx, put); err != nil {
		log.Fatal(err)
	}

	go keepAlive(ctx, kv, grant.Lease)
	cluster.Follow(ctx, kv, prefix, printInstances)

	// Revoking removes the instance at once, instead of after the TTL.
	revoke := &pb.RevokeRequest{Session: cluster.NewSession(), Lease: grant.Lease}
	if _, err := kv.Revoke(context.Background(), revoke); err != nil {
		log.Fatal(err)
	}
}

func keepAlive(ctx context.Context, kv pb.KVClient, lease *pb.LeaseId) {
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, ttl/5)
		reply, err := kv.Renew(call, &pb.RenewRequest{Leases: []*pb.LeaseId{lease}})
		cancel()
		switch {
		case err != nil:
			cluster.ExitIfPermanent(err)
		case reply.Results[0].Error == nil:
			time.Sleep(ttl / 3)
		case reply.Results[0].Error.Code == "KV_LEASE_GONE":
			log.Fatal("the registration has expired")
		default:
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func printInstances(instances map[string]string) {
	var addresses []string
	for _, address := range instances {
		addresses = append(addresses, address)
	}
	sort.Strings(addresses)
	fmt.Println("web:", strings.Join(addresses, " "))
}
