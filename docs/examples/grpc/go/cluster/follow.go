package cluster

import (
	"context"
	"strings"

	pb "example/quorate/v1"

	"google.golang.org/grpc"
)

// Follow passes the keys under a prefix to onChange, at the start and after each change, until ctx ends.
func Follow(ctx context.Context, kv pb.KVClient, prefix string, onChange func(map[string]string)) {
	values := map[string]string{}
	var token []byte
	watch := func() error {
		request := &pb.KeyWatchRequest{Key: []byte(prefix), Prefix: true, Current: true, ResumeToken: token}
		stream, err := kv.Watch(ctx, request, grpc.WaitForReady(true))
		if err != nil {
			return err
		}
		// Events count only once a token confirms them, because a resumed watch repeats the others.
		var pending []*pb.KeyEvent
		for {
			reply, err := stream.Recv()
			if err != nil {
				return err
			}
			pending = append(pending, reply.Events...)
			if len(reply.ResumeToken) == 0 {
				continue
			}
			token = reply.ResumeToken
			for _, event := range pending {
				name := strings.TrimPrefix(string(event.Kv.GetKey()), prefix)
				switch event.Kind {
				case pb.KeyEvent_PUT:
					values[name] = string(event.Kv.Value)
				case pb.KeyEvent_DELETE, pb.KeyEvent_EXPIRED:
					delete(values, name)
				case pb.KeyEvent_RESET:
					values = map[string]string{}
				}
			}
			if len(pending) > 0 {
				onChange(values)
			}
			pending = nil
		}
	}
	for ctx.Err() == nil {
		ExitIfPermanent(watch())
	}
}
