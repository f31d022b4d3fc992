"""The producer and the workers of Celery, with its default pool of processes."""
import os
import sys

from celery import Celery

import numbered_jobs

app = Celery('jobs', broker=os.environ['REDIS_URL'])
perform = app.task(name='perform')(numbered_jobs.perform)

if sys.argv[1] == 'work':
    app.worker_main(['worker', '--concurrency', os.environ['WORKERS']])
else:
    app.finalize()
    numbered_jobs.produce(perform.delay)
