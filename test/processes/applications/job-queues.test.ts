import { chooseSize } from '../../support/cases.js';
import { describeJobQueues, type Queue } from './queue-faults.js';

const queues: readonly Queue[] = [
  { name: 'Bull', file: 'bull.cjs', key: 'bull:numbers:wait', onDisconnect: 'reconnects' },
  { name: 'Sidekiq', file: 'sidekiq.rb', key: 'queue:default', onDisconnect: 'reconnects' },
  { name: 'Celery', file: 'celery_jobs.py', key: 'celery', onDisconnect: 'reconnects' },
  { name: 'RQ', file: 'rq_jobs.py', key: 'rq:queue:default', onDisconnect: 'quits' },
];

// The small size has one queue that reconnects and one that quits. `libraries.test.ts` runs the others without faults.
describeJobQueues(
  chooseSize({
    small: queues.filter(({ name }) => ['Sidekiq', 'RQ'].includes(name)),
    full: queues,
  }),
);
