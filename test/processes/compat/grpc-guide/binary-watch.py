"""Passes a key and a value that are not UTF-8 to the watch loop of the guide, and prints the result."""
import sys
from types import SimpleNamespace

sys.path.insert(0, ".")
from cluster import follow, pb

event = pb.KeyEvent(kind=pb.KeyEvent.PUT, kv=pb.KeyValue(key=b"p/\xff", value=b"\xfe"))
reply = SimpleNamespace(events=[event], resume_token=b"token")
stub = SimpleNamespace(Watch=lambda request, wait_for_ready: [reply])
print(*next(follow(stub, "p/")).popitem())
