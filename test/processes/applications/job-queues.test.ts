import { describeJobQueues } from './queue-faults.js';

describeJobQueues([
  { name: 'Bull', file: 'bull.cjs', key: 'bull:numbers:wait', onDisconnect: 'reconnects' },
  { name: 'Sidekiq', file: 'sidekiq.rb', key: 'queue:default', onDisconnect: 'reconnects' },
  { name: 'Celery', file: 'celery_jobs.py', key: 'celery', onDisconnect: 'reconnects' },
  { name: 'RQ', file: 'rq_jobs.py', key: 'rq:queue:default', onDisconnect: 'quits' },
]);
