"""Opens COUNT channels with their own connections, and increments KEY on each. Usage: KEY COUNT"""
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

sys.path.append(os.getcwd())
from cluster import kv_pb2_grpc, new_session, pb

options = [
    ("grpc.service_config", Path("service-config.json").read_text()),
    ("grpc.use_local_subchannel_pool", 1),
]


def increment(channel):
    request = pb.IncrementRequest(session=new_session(), key=sys.argv[1].encode(), delta=1)
    return kv_pb2_grpc.KVStub(channel).Increment(request).value


target = os.environ["QUORATE_TARGET"]
channels = [grpc.insecure_channel(target, options) for _ in range(int(sys.argv[2]))]
with ThreadPoolExecutor(50) as pool:
    print(*sorted(pool.map(increment, channels)), sep="\n", flush=True)
# The channels stay open until the test has counted their connections.
sys.stdin.read()
