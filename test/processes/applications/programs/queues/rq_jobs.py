"""The producer and the workers of RQ. SimpleWorker spares the default worker's fork for each job."""
import multiprocessing.connection
import os
import sys

from redis import Redis
from rq import Queue, SimpleWorker

import numbered_jobs

queue = Queue(connection=Redis.from_url(os.environ['REDIS_URL']))


def work() -> None:
    SimpleWorker([queue], connection=queue.connection).work(logging_level='WARNING')


if sys.argv[1] == 'work':
    workers = [multiprocessing.Process(target=work) for _ in range(int(os.environ['WORKERS']))]
    for worker in workers:
        worker.start()
    # An RQ worker quits at the first error reply, and the test must notice that.
    multiprocessing.connection.wait([worker.sentinel for worker in workers])
    print('a worker has quit', file=sys.stderr, flush=True)
    os._exit(1)
else:
    numbered_jobs.produce(lambda number: queue.enqueue(numbered_jobs.perform, number))
