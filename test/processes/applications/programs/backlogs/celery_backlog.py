"""Purges a backlog of Celery, and fails if a count is wrong. Celery pauses workers, and not queues."""
import os

from celery import Celery
from redis import Redis

count = int(os.environ['JOBS'])
app = Celery('backlog', broker=os.environ['REDIS_URL'])
redis = Redis.from_url(os.environ['REDIS_URL'])

# Celery sends one task per round trip, so the backlog consists of copies of one message.
app.send_task('mail')
message = redis.rpop('celery')
for _ in range(count // 500):
    redis.lpush('celery', *[message] * 500)
assert app.control.purge() == count
assert redis.llen('celery') == 0
print('end')
