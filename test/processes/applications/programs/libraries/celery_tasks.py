import subprocess
import sys

from celery import Celery, chord, group

from transcript import end, show, until, url

app = Celery('tasks', broker=url, backend=url)


@app.task(name='add')
def add(a: int, b: int) -> int:
    return a + b


@app.task(name='total')
def total(numbers: list) -> int:
    return sum(numbers)


@app.task(name='record')
def record(name: str) -> None:
    app.backend.client.rpush('order', name)


@app.task(name='flaky', bind=True, max_retries=2, default_retry_delay=0.05)
def flaky(task, failures: int) -> int:
    if task.request.retries < failures:
        raise task.retry(exc=ValueError('not yet'))
    return task.request.retries


def main() -> None:
    add.apply_async((0, 0), queue='unused')
    with app.connection() as connection:
        show('purged', connection.default_channel.queue_purge('unused'))
    recorded = [record.apply_async((f'priority {n}',), priority=n) for n in (9, 0, 3)]
    worker = subprocess.Popen([sys.executable, __file__, 'work'], stdout=sys.stderr)
    until(lambda: all(result.ready() for result in recorded))
    show('order', app.backend.client.lrange('order', 0, -1))
    show('countdown', add.apply_async((1, 2), countdown=0.2).get())
    show('retried', flaky.delay(2).get())
    failed = flaky.delay(3)
    show('failed', failed.get(propagate=False), failed.state)
    show('chain', (add.s(1, 1) | add.s(10)).delay().get())
    show('group', group(add.s(n, n) for n in range(5)).delay().get())
    show('chord', chord(add.s(n, n) for n in range(5))(total.s()).get())
    expired = add.apply_async((1, 1), expires=-1)
    until(expired.ready)
    show('expired', expired.state)
    failed.forget()
    show('forgotten', app.backend.client.exists(app.backend.get_key_for_task(failed.id)))
    stats = app.control.inspect(timeout=60, limit=1).stats()
    show('stats', [sorted(each['total'].items()) for each in stats.values()])
    app.control.shutdown()
    worker.wait()
    end()


if sys.argv[1:] == ['work']:
    app.worker_main(['worker', '--concurrency', '1'])
else:
    main()
