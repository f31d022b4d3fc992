"""Adds 1 to a counter for each line of its input. Usage: seq 3 | python3 counter.py KEY"""
import sys

from cluster import connect, new_session
from quorate.v1 import kv_pb2 as pb

kv = connect()
key = sys.argv[1].encode()
for _ in sys.stdin:
    reply = kv.Increment(pb.IncrementRequest(session=new_session(), key=key, delta=1))
    print(reply.value, flush=True)
