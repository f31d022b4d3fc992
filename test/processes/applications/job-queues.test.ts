import { describeJobQueues } from './queue-faults.js';

describeJobQueues('a job queue with 50 workers', [
  { name: 'Bull', file: 'bull.cjs', key: 'bull:numbers:wait' },
  { name: 'Sidekiq', file: 'sidekiq.rb', key: 'queue:default' },
  { name: 'Celery', file: 'celery_jobs.py', key: 'celery' },
  { name: 'RQ', file: 'rq_jobs.py', key: 'rq:queue:default' },
]);
