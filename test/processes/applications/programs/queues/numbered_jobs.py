"""The job and the producer loop that Celery and RQ share. queue-run.ts describes the protocol."""
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable


def perform(number: str) -> None:
    time.sleep(0.01)
    with open(os.environ['DONE_FILE'], 'a') as done:
        done.write(f'{number}\n')


def produce(enqueue: Callable[[str], object]) -> None:
    def report(number: str) -> None:
        try:
            enqueue(number)
            line = f'acknowledged {number}\n'
        except Exception as error:
            line = f'failed {number} {error!r}\n'
        os.write(sys.stdout.fileno(), line.encode())

    with ThreadPoolExecutor(5) as threads:
        for line in sys.stdin:
            threads.submit(report, line.strip())
