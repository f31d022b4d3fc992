"""The channel, the sessions and the watch loop that the four programs share."""
import os
import time
import uuid
from pathlib import Path

import grpc
from quorate.v1 import kv_pb2 as pb
from quorate.v1 import kv_pb2_grpc


def connect():
    """Returns a stub that spreads its calls over the healthy nodes, and retries them."""
    options = [
        ("grpc.service_config", Path("service-config.json").read_text()),
        # Pings detect a node that stops answering without closing its connections.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 2_000),
        ("grpc.http2.ping_timeout_ms", 2_000),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.max_reconnect_backoff_ms", 5_000),
        # A reply with a value of the maximum size exceeds the default of 4 MiB.
        ("grpc.max_receive_message_length", 64 << 20),
    ]
    target = os.environ.get("QUORATE_TARGET", "127.0.0.1:7400")
    return kv_pb2_grpc.KVStub(grpc.insecure_channel(target, options))


def new_session():
    """Returns a session for one write, which then counts once however often gRPC sends it."""
    not_after_ms = int(time.time() * 1000) + 45_000
    return pb.Session(client_id=uuid.uuid4().bytes, sequence=1, not_after_ms=not_after_ms)


def raise_if_permanent(error):
    """Raises an error that another attempt would not cure, and otherwise pauses briefly."""
    transient = ("UNAVAILABLE", "ABORTED", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED")
    if error.code().name not in transient:
        raise error
    time.sleep(0.1)


def follow(kv, prefix):
    """Yields the keys under a prefix as a dict, at the start and after each change."""
    request = pb.KeyWatchRequest(key=prefix.encode(), prefix=True, current=True)
    values = {}
    while True:
        # Events count only once a token confirms them, because a resumed watch repeats the others.
        pending = []
        try:
            for reply in kv.Watch(request, wait_for_ready=True):
                pending += reply.events
                if not reply.resume_token:
                    continue
                request.resume_token = reply.resume_token
                for event in pending:
                    name = event.kv.key.decode(errors="backslashreplace").removeprefix(prefix)
                    if event.kind == pb.KeyEvent.PUT:
                        values[name] = event.kv.value.decode(errors="backslashreplace")
                    elif event.kind in (pb.KeyEvent.DELETE, pb.KeyEvent.EXPIRED):
                        values.pop(name, None)
                    elif event.kind == pb.KeyEvent.RESET:
                        values.clear()
                if pending:
                    yield dict(values)
                pending = []
        except grpc.RpcError as error:
            raise_if_permanent(error)
