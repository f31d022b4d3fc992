"""Runs a job every second in one of several processes.

Run `python3 leader_election.py NAME [TTL_SECONDS]` several times, and kill the leader. The
candidates share their queue with `client.elect()` and `quorate elect scheduler NAME`.
"""
import sys
import time
import uuid
from contextlib import suppress

from cluster import Lease, call, follow, pb

QUEUE = b"lock/{scheduler}/"
name = sys.argv[1]
ttl_s = float(sys.argv[2]) if len(sys.argv) > 2 else 10


def read_queue(kv):
    """Returns the candidates' keys by revision. The lowest revision leads."""
    replies = kv.Range(pb.RangeRequest(prefix=QUEUE, keys_only=True), timeout=5)
    return {entry.revision: entry.key for reply in replies for entry in reply.kvs}


def wait_for_turn(fence):
    while True:
        # A vanished predecessor proves nothing: it may have been waiting too, or our own key may
        # have gone meanwhile. So the queue is read again each time.
        queue = call(read_queue)
        if fence not in queue:
            sys.exit(f"{name} has lost its place in the queue")
        earlier = [revision for revision in queue if revision < fence]
        if not earlier:
            return
        # Each candidate watches only its predecessor, so a resignation wakes one process.
        revision = max(earlier)
        for keys in follow(queue[revision]):
            if [entry.revision for entry in keys.values()] != [revision]:
                break


with suppress(KeyboardInterrupt), Lease(b"lock/{scheduler}.lease/", ttl_s) as lease:
    key = QUEUE + uuid.uuid4().hex.encode()
    # With if_absent, a repeated request keeps the revision, which is the fencing token.
    fence = lease.put(key, name.encode(), if_absent=True)
    wait_for_turn(fence)
    print(f"{name} leads with fence {fence}", flush=True)

    # The transaction fails if this process no longer leads, even if it has not noticed yet.
    job = pb.TxnRequest(
        compare=[pb.Compare(key=key, revision=fence)],
        then=[pb.Operation(put=pb.PutRequest(key=b"{scheduler}/last-run", value=name.encode()))],
    )
    while call(lambda kv: kv.Txn(job, timeout=5)).succeeded:
        time.sleep(1)
    sys.exit(f"{name} no longer leads")
