"""Failover, watches and leases for the Python examples, on top of the generated client.

Generate the client first, with the packages grpcio and grpcio-tools:

    python3 -m grpc_tools.protoc -I node_modules/quorate/proto --python_out=. --grpc_python_out=. \\
        quorate/v1/kv.proto quorate/v1/errors.proto
"""
import math
import os
import sys
import threading
import time
import uuid

import grpc
from quorate.v1 import kv_pb2 as pb
from quorate.v1 import kv_pb2_grpc

# The pings detect a node that stops answering without closing its connections.
OPTIONS = [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 5_000)]
ENDPOINTS = os.environ.get("QUORATE_ENDPOINTS", "127.0.0.1:7400").split(",")
NODES = [kv_pb2_grpc.KVStub(grpc.insecure_channel(address, OPTIONS)) for address in ENDPOINTS]
TEMPORARY = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.ABORTED,  # The node lost its leader during a write.
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
)
preferred = 0


def fail_over(node, error):
    """Selects the next node after a temporary error, and raises any other error."""
    global preferred
    if error.code() not in TEMPORARY:
        raise error
    # Another thread may have found a working node in the meantime.
    if preferred == node:
        preferred = (node + 1) % len(NODES)
    time.sleep(0.1)


def call(send, within_s=math.inf):
    """Returns send(stub) of the first node that answers. The request must be safe to repeat."""
    deadline = time.monotonic() + within_s
    while True:
        node = preferred
        try:
            return send(NODES[node])
        except grpc.RpcError as error:
            if time.monotonic() > deadline:
                raise
            fail_over(node, error)


def follow(key, prefix=False):
    """Yields a dict from key to KeyValue: first the existing keys, then after each change."""
    state, token = {}, b""
    while True:
        node = preferred
        request = pb.KeyWatchRequest(key=key, prefix=prefix, resume_token=token, current=not token)
        stream = NODES[node].Watch(request)
        # Events count only once a token confirms them, because a resumed watch repeats the others.
        pending = []
        try:
            for reply in stream:
                pending += reply.events
                if not reply.resume_token:
                    continue
                token = reply.resume_token
                for event in pending:
                    if event.kind == pb.KeyEvent.PUT:
                        state[event.kv.key] = event.kv
                    elif event.kind in (pb.KeyEvent.DELETE, pb.KeyEvent.EXPIRED):
                        state.pop(event.kv.key, None)
                    elif event.kind == pb.KeyEvent.RESET:
                        state.clear()
                if pending:
                    yield dict(state)
                pending = []
        except grpc.RpcError as error:
            fail_over(node, error)
        finally:
            stream.cancel()


class Lease:
    """A lease that a thread renews. The process exits if the lease may have ended."""

    def __init__(self, prefix, ttl_s):
        self.ttl_s = ttl_s
        # A renewal has time for several attempts before the lease is lost.
        self.timeout_s = min(max(ttl_s / 6, 1), 5)
        self.is_revoked = False
        self.id = call(lambda kv: self._grant(kv, prefix))
        for work in (self._renew, self._guard):
            threading.Thread(target=work, daemon=True).start()

    def put(self, key, value, if_absent=False):
        """Writes a key that lasts as long as the lease, and returns its revision."""
        request = pb.PutRequest(key=key, value=value, lease=self.id, if_absent=if_absent)
        return call(lambda kv: kv.Put(request, timeout=self.timeout_s)).revision

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Revokes the lease, which deletes its keys at once."""
        self.is_revoked = True
        request = pb.RevokeRequest(lease=self.id)
        try:
            call(lambda kv: kv.Revoke(request, timeout=self.timeout_s), within_s=10)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.NOT_FOUND:
                print(f"the lease is left to expire: {error.details()}", file=sys.stderr)

    def _grant(self, kv, prefix):
        # Each attempt has its own key. If its reply is lost, that lease expires unused.
        key = prefix + uuid.uuid4().hex.encode()
        self.confirmed_at = time.monotonic()
        request = pb.GrantRequest(key=key, ttl_ms=int(self.ttl_s * 1000))
        return kv.Grant(request, timeout=self.timeout_s).lease

    def _renew(self):
        def send(kv):
            # The TTL counts from when a renewal is sent, not from when its reply arrives.
            sent_at = time.monotonic()
            reply = kv.Renew(pb.RenewRequest(leases=[self.id]), timeout=self.timeout_s)
            return sent_at, reply.results[0]

        while not self.is_revoked:
            sent_at, result = call(send)
            if result.error.code == "KV_LEASE_GONE":
                self._lose()
            elif result.error.code:
                time.sleep(0.1)
            else:
                self.confirmed_at = sent_at
                time.sleep(max(0, sent_at + self.ttl_s / 3 - time.monotonic()))

    def _guard(self):
        while (left := self.confirmed_at + 0.9 * self.ttl_s - time.monotonic()) > 0:
            time.sleep(left)
        self._lose()

    def _lose(self):
        if not self.is_revoked:
            print("the lease is lost", file=sys.stderr, flush=True)
            os._exit(1)
