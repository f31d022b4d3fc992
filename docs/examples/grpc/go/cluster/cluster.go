// Package cluster has the channel, the sessions and the watch loop that the four programs share.
package cluster

import (
	"log"
	"os"
	"time"

	pb "example/quorate/v1"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // Without this import, gRPC ignores the health of nodes.
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
)

// Connect returns a client that spreads its calls over the healthy nodes, and retries them.
func Connect() pb.KVClient {
	config, err := os.ReadFile("service-config.json")
	if err != nil {
		log.Fatal(err)
	}
	target := os.Getenv("QUORATE_TARGET")
	if target == "" {
		target = "127.0.0.1:7400"
	}
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 5 * time.Second}
	reconnect.Backoff.MaxDelay = 5 * time.Second
	conn, err := grpc.NewClient(target,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(string(config)),
		// Pings detect a node that stops answering without closing its connections.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithConnectParams(reconnect),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)),
	)
	if err != nil {
		log.Fatal(err)
	}
	return pb.NewKVClient(conn)
}

// NewSession returns a session for one write, which then counts once however often gRPC sends it.
func NewSession() *pb.Session {
	id := uuid.New()
	notAfter := time.Now().Add(45 * time.Second)
	return &pb.Session{ClientId: id[:], Sequence: 1, NotAfterMs: uint64(notAfter.UnixMilli())}
}

// ExitIfPermanent exits after an error that another attempt would not cure, and otherwise pauses briefly.
func ExitIfPermanent(err error) {
	switch status.Code(err) {
	case codes.Canceled: // The program is stopping.
	case codes.Unavailable, codes.Aborted, codes.ResourceExhausted, codes.DeadlineExceeded:
		time.Sleep(100 * time.Millisecond)
	default:
		log.Fatal(err)
	}
}
