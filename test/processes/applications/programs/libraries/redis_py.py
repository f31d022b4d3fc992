from concurrent.futures import ThreadPoolExecutor

from redis import Redis, WatchError

from transcript import end, show, url

client = Redis.from_url(url, decode_responses=True)
show('pipeline', client.pipeline().set('a', 100).incr('b').sadd('s', 'x').get('a').execute())
show('error inside', client.pipeline().incr('s').incr('b').execute(raise_on_error=False))
with client.pipeline() as watching:
    watching.watch('a', 'absent')
    client.set('absent', 1)
    watching.multi()
    try:
        watching.incr('a').execute()
    except WatchError as error:
        show('conflict', error)


def transfer(pipeline) -> None:
    a, b = map(int, pipeline.mget('a', 'b'))
    pipeline.multi()
    pipeline.set('a', a - 1).set('b', b + 1)


def increment_with_lock() -> None:
    with client.lock('lock', timeout=600, sleep=0.01) as lock:
        lock.extend(5)
        client.set('counter', int(client.get('counter') or 0) + 1)


with ThreadPoolExecutor(4) as threads:
    list(threads.map(lambda _: client.transaction(transfer, 'a', 'b'), range(20)))
    list(threads.map(lambda _: increment_with_lock(), range(20)))
show('totals', client.mget('a', 'b', 'counter'))
held = client.lock('lock', timeout=600)
show('lock', held.acquire(), client.lock('lock').acquire(blocking=False), held.reacquire(), held.owned())
show('keys', sorted(client.scan_iter()), client.dbsize())
end()
