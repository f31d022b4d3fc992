/**
 * Lets job queues remove backlogs that exceed one log entry, through a load balancer. The programs
 * check their own counts. `FULL_SIZES=1` gives each backlog 50,000 jobs.
 */
import { expect } from 'chai';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { leaderOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { withLoadBalancer } from '../support/load-balancer.js';
import { killNode } from './node-kill.js';
import { areProgramsInstalled, RunningProgram } from './running-program.js';
import { chooseSize } from '../../support/cases.js';

/** The programs add 500 jobs at a time. */
const jobCount = chooseSize({ small: 10_500, full: 50_000 });
const programTimeoutMs = 20 * jobCount;
const programs = {
  'BullMQ with drain': 'bullmq.cjs drain',
  'BullMQ with clean': 'bullmq.cjs clean',
  Sidekiq: 'sidekiq.rb',
  Celery: 'celery_backlog.py',
  RQ: 'rq_backlog.py',
};

describe(`a backlog of ${jobCount} jobs`, function () {
  this.timeout(2 * programTimeoutMs);
  let quorate: RunningCluster;
  let stopCluster: (() => Promise<void>) | undefined;

  before(async function () {
    if (!areProgramsInstalled()) this.skip();
    quorate = await startCluster({ shards: 4, redis: true, hasDefaultTimers: true });
    stopCluster = () => quorate.stop();
  });
  after(() => stopCluster?.());

  function removeAllBacklogs(database: number): void {
    for (const [name, command] of Object.entries(programs))
      it(`is removed by ${name} in database ${database}`, () =>
        withLoadBalancer(quorate.cluster, quorate.cluster.ids, async ({ address }) => {
          const [file, ...args] = command.split(' ');
          const url = `redis://${address}/${database}`;
          const program = prepareProgram(`backlogs/${file}`, url, ...args);
          const env = { ...program.env, JOBS: String(jobCount) };
          const lines = await new RunningProgram({ ...program, env }).finish(programTimeoutMs);
          expect(lines.at(-1)).to.equal('end');
        }));
  }

  describe('with three nodes', () => {
    removeAllBacklogs(0);
    removeAllBacklogs(1);
  });

  // A program whose connection broke would repeat a removal, and then find a different count.
  describe('after a leader has been killed', () => {
    before(async () => killNode(quorate.cluster, await leaderOf(quorate.cluster)));
    removeAllBacklogs(2);
  });
});
