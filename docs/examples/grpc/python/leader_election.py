"""Runs a job every second in one of several processes. Usage: python3 leader_election.py NAME"""
import sys
import time
import uuid

import grpc
from cluster import connect, new_session, raise_if_permanent
from quorate.v1 import kv_pb2 as pb

TTL_S = 15
ELECTION = "scheduler"


def campaign():
    """Returns once this process leads. A repeated request keeps its place in the queue."""
    request = pb.LockRequest(name=ELECTION, id=lock_id, ttl_ms=TTL_S * 1000, value=name.encode())
    while True:
        try:
            return kv.Lock(request, timeout=TTL_S / 5)
        except grpc.RpcError as error:
            raise_if_permanent(error)


def run_job(lock):
    """Renews the lock, which fails with NOT_FOUND if it is lost, and then runs the job once."""
    kv.KeepLock(pb.KeepLockRequest(name=ELECTION, id=lock_id, fence=lock.fence), timeout=TTL_S / 5)
    # The guard rejects the write of a former leader, even if that process has not noticed yet.
    put = pb.PutRequest(key=b"{scheduler}/last-run", value=name.encode())
    txn = pb.TxnRequest(session=new_session(), compare=[lock.guard], then=[pb.Operation(put=put)])
    if kv.Txn(txn, timeout=TTL_S / 5).succeeded:
        print(f"{name} ran the job", flush=True)


kv = connect()
name, lock_id = sys.argv[1], str(uuid.uuid4())
try:
    lock = campaign()
    print(f"{name} leads with fence {lock.fence}", flush=True)
    while True:
        try:
            run_job(lock)
            time.sleep(1)
        except grpc.RpcError as error:
            raise_if_permanent(error)
except KeyboardInterrupt:
    # Unlocking lets the next candidate lead at once, instead of after the TTL.
    kv.Unlock(pb.UnlockRequest(name=ELECTION, id=lock_id))
