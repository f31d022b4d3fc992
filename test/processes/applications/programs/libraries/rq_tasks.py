import multiprocessing
from datetime import timedelta

from redis import Redis
from rq import Queue, Retry, Worker
from rq.command import send_shutdown_command
from rq.job import Job
from rq.registry import StartedJobRegistry
from rq.scheduler import RQScheduler
from rq.suspension import is_suspended, resume, suspend

from transcript import end, show, until, url

client = Redis.from_url(url)
high, low = Queue('high', connection=client), Queue('low', connection=client)


def work() -> None:
    Worker([high, low], connection=client, name='worker').work(logging_level='CRITICAL')


root = low.enqueue('math.sqrt', 9)
dependent = high.enqueue('math.factorial', 5, depends_on=root)
failing = high.enqueue('math.sqrt', -1, retry=Retry(max=2))
many = low.enqueue_many([Queue.prepare_data('math.factorial', (n,)) for n in range(3)])
low.enqueue('math.sqrt', 4, job_id='urgent', at_front=True)
low.enqueue('math.sqrt', 4).cancel()
later = low.enqueue_in(timedelta(seconds=-1), 'math.sqrt', 16)
show('queued', len(high), len(low), low.job_ids[0], dependent.get_status(), later.get_status())
scheduler = RQScheduler([low], connection=client, logging_level='CRITICAL')
scheduler.acquire_locks()
scheduler.enqueue_scheduled_jobs()
suspend(client)
show('suspended', is_suspended(client), resume(client))

process = multiprocessing.Process(target=work)
process.start()
until(lambda: low.finished_job_registry.count == 6 and dependent.is_finished and failing.is_failed)
show('results', [job.return_value() for job in [root, dependent, later, *many]])
show('failures', [result.exc_string.splitlines()[-1] for result in failing.results()])
high.failed_job_registry.requeue(failing)
until(lambda: len(failing.results()) == 2)
show('workers', [(each.name, each.queue_names(), each.successful_job_count) for each in Worker.all(client)])
send_shutdown_command(client, 'worker')
process.join()

# A job whose worker has died stays in the registry of started jobs until it is cleaned up.
abandoned = Job.create('math.sqrt', (1,), connection=client, origin='low')
abandoned.save()
StartedJobRegistry(queue=low).add(abandoned, 0)
StartedJobRegistry(queue=low).cleanup()
show('abandoned', abandoned.get_status(), low.canceled_job_registry.count)
low.enqueue('math.sqrt', 1)
show('emptied', low.empty(), sorted(queue.name for queue in Queue.all(connection=client)))
end()
