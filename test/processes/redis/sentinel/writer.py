"""Appends 1, 2, 3, ... to a list through redis-py's Sentinel client, and prints each acknowledged number."""
import itertools
import sys
import time

from redis import RedisError
from redis.sentinel import Sentinel

key, database, *ports = sys.argv[1:]
sentinel = Sentinel([("127.0.0.1", int(port)) for port in ports], min_other_sentinels=2)
redis = sentinel.master_for("mymaster", db=int(database))
for number in itertools.count(1):
    try:
        redis.rpush(key, number)
        print(number, flush=True)
    except RedisError as error:
        print(repr(error), file=sys.stderr)
    time.sleep(0.01)
