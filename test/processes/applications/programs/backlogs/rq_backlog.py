"""Suspends, empties and cleans backlogs of RQ, and fails if a count is wrong."""
import os
import time

from redis import Redis
from rq import Queue, SimpleWorker
from rq.suspension import resume, suspend

count = int(os.environ['JOBS'])
redis = Redis.from_url(os.environ['REDIS_URL'])
queue = Queue('backlog', connection=redis)


def work() -> None:
    SimpleWorker([queue], connection=redis).work(burst=True, logging_level='ERROR')


for _ in range(count // 500):
    jobs = queue.enqueue_many([Queue.prepare_data('os.getpid')] * 500)
    # Finished jobs leave such entries behind when their results expire.
    redis.zadd(queue.finished_job_registry.key, {job.id: time.time() - 60 for job in jobs})
suspend(redis)
work()
assert queue.count == count
resume(redis)
assert queue.empty() == count
assert queue.count == 0 and not redis.exists(jobs[-1].key)

# A worker cleans the registries before it takes its first job.
job = queue.enqueue('os.getpid')
work()
assert job.get_status() == 'finished'
assert redis.zcard(queue.finished_job_registry.key) == 1
print('end')
