"""Registers an instance of the service "web", and prints all instances whenever they change.

Usage: python3 service_discovery.py ID ADDRESS
"""
import sys
import threading
import time
import uuid

import grpc
from cluster import connect, follow, new_session, raise_if_permanent
from quorate.v1 import kv_pb2 as pb

TTL_S = 15
PREFIX = "{services}/web/"


def print_instances():
    for instances in follow(kv, PREFIX):
        print("web:", *sorted(instances.values()), flush=True)


def renew(lease):
    try:
        [result] = kv.Renew(pb.RenewRequest(leases=[lease]), timeout=TTL_S / 5).results
    except grpc.RpcError as error:
        raise_if_permanent(error)
        return
    if result.error.code == "KV_LEASE_GONE":
        sys.exit("the registration has expired")
    time.sleep(0.1 if result.HasField("error") else TTL_S / 3)


kv = connect()
key, address = (PREFIX + sys.argv[1]).encode(), sys.argv[2].encode()
lease_key = b"{services}/leases/" + uuid.uuid4().hex.encode()
lease = kv.Grant(pb.GrantRequest(session=new_session(), key=lease_key, ttl_ms=TTL_S * 1000)).lease
kv.Put(pb.PutRequest(session=new_session(), key=key, value=address, lease=lease))

watcher = threading.Thread(target=print_instances, daemon=True)
watcher.start()
try:
    while watcher.is_alive():
        renew(lease)
    sys.exit("the watch has failed")
except KeyboardInterrupt:
    # Revoking removes the instance at once, instead of after the TTL.
    kv.Revoke(pb.RevokeRequest(session=new_session(), lease=lease))
