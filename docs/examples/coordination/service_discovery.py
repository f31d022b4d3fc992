"""Registers an instance of the service "web", and prints all instances whenever they change.

Run `python3 service_discovery.py ID ADDRESS [TTL_SECONDS]` several times, and kill one of them.
"""
import sys
from contextlib import suppress

from cluster import Lease, follow

instance, address = sys.argv[1].encode(), sys.argv[2].encode()
ttl_s = float(sys.argv[3]) if len(sys.argv) > 3 else 10

# The tag {services} puts the lease and its key into one slot, which is faster.
with suppress(KeyboardInterrupt), Lease(b"{services}/leases/", ttl_s) as lease:
    lease.put(b"{services}/web/" + instance, address)
    for instances in follow(b"{services}/web/", prefix=True):
        print("web:", *sorted(entry.value.decode() for entry in instances.values()), flush=True)
