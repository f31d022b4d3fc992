/**
 * Lets job queues remove backlogs that exceed one log entry. The programs check their own counts.
 * `FULL_SIZES=1` gives each backlog 50,000 jobs.
 */
import { expect } from 'chai';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { followerOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { areProgramsInstalled, RunningProgram } from './running-program.js';

/** The programs add 500 jobs at a time. */
const jobCount = process.env['FULL_SIZES'] === '1' ? 50_000 : 10_500;
const programTimeoutMs = 20 * jobCount;
const programs = {
  'BullMQ with drain': 'bullmq.cjs drain',
  'BullMQ with clean': 'bullmq.cjs clean',
  Sidekiq: 'sidekiq.rb',
  Celery: 'celery_backlog.py',
  RQ: 'rq_backlog.py',
};
const runs = Object.entries(programs).flatMap(([library, command]) =>
  [0, 1].map((database) => ({ name: `${library} in database ${database}`, command, database })),
);

describe(`a backlog of ${jobCount} jobs`, function () {
  this.timeout(2 * programTimeoutMs);
  let quorate: RunningCluster | undefined;

  before(async function () {
    if (!areProgramsInstalled()) this.skip();
    quorate = await startCluster({ shards: 4, redis: true, hasDefaultTimers: true });
  });
  after(() => quorate?.stop());

  for (const { name, command, database } of runs)
    it(`is removed by ${name}`, async () => {
      if (quorate === undefined) throw new Error('the cluster has not started');
      const { cluster } = quorate;
      const { redisPlainAddress } = cluster.node(await followerOf(cluster));
      const [file, ...args] = command.split(' ');
      const url = `redis://${redisPlainAddress}/${database}`;
      const program = prepareProgram(`backlogs/${file}`, url, ...args);
      const env = { ...program.env, JOBS: String(jobCount) };
      const lines = await new RunningProgram({ ...program, env }).finish(programTimeoutMs);
      expect(lines.at(-1)).to.equal('end');
    });
});
