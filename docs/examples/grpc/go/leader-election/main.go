// Leader-election runs a job every second in one of several processes. Usage: go run ./leader-election NAME
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	"example/cluster"
	pb "example/quorate/v1"

	"github.com/google/uuid"
)

const ttl = 15 * time.Second
const election = "scheduler"

var kv, name, id = cluster.Connect(), os.Args[1], uuid.NewString()

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	lock := campaign(ctx)
	for ctx.Err() == nil {
		if err := runJob(ctx, lock); err != nil {
			cluster.ExitIfPermanent(err)
			continue
		}
		time.Sleep(time.Second)
	}
	// Unlocking lets the next candidate lead at once, instead of after the TTL.
	if _, err := kv.Unlock(context.Background(), &pb.UnlockRequest{Name: election, Id: id}); err != nil {
		log.Fatal(err)
	}
}

// campaign returns once this process leads, or ctx ends. A repeated request keeps its place in the queue.
func campaign(ctx context.Context) *pb.LockReply {
	request := &pb.LockRequest{Name: election, Id: id, TtlMs: uint64(ttl.Milliseconds()), Value: []byte(name)}
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, ttl/5)
		lock, err := kv.Lock(call, request)
		cancel()
		if err == nil {
			fmt.Println(name, "leads with fence", lock.Fence)
			return lock
		}
		cluster.ExitIfPermanent(err)
	}
	return nil
}

// runJob renews the lock, which fails with NotFound if it is lost, and then runs the job once.
func runJob(ctx context.Context, lock *pb.LockReply) error {
	ctx, cancel := context.WithTimeout(ctx, ttl/5)
	defer cancel()
	if _, err := kv.KeepLock(ctx, &pb.KeepLockRequest{Name: election, Id: id, Fence: lock.Fence}); err != nil {
		return err
	}
	// The guard rejects the write of a former leader, even if that process has not noticed yet.
	put := &pb.PutRequest{Key: []byte("{scheduler}/last-run"), Value: []byte(name)}
	reply, err := kv.Txn(ctx, &pb.TxnRequest{
		Session: cluster.NewSession(),
		Compare: []*pb.Compare{lock.Guard},
		Then:    []*pb.Operation{{Operation: &pb.Operation_Put{Put: put}}},
	})
	if reply.GetSucceeded() {
		fmt.Println(name, "ran the job")
	}
	return err
}
