/**
 * Lets job queues remove backlogs that exceed one log entry, through a load balancer. The programs
 * check their own counts. The full size gives each backlog 50,000 jobs, and runs every program in
 * every database.
 */
import { expect } from 'chai';
import { prepareProgram } from '../../../scripts/application-programs.js';
import {
  leaderOf,
  slowClockOptions,
  startCluster,
  type RunningCluster,
} from '../support/fixture.js';
import { withLoadBalancer } from '../support/load-balancer.js';
import { killNode } from './node-kill.js';
import { areProgramsInstalled, RunningProgram } from './running-program.js';
import { chooseSize, isFullSize } from '../../support/cases.js';

/** The programs add 500 jobs at a time. Both sizes exceed the keys and records of `lightJob`. */
const jobCount = chooseSize({ small: 4500, full: 50_000 });
const programTimeoutMs = chooseSize({ small: 210_000, full: 1_000_000 });

interface Backlog {
  readonly name: string;
  readonly command: string;
  /** At the small size, the program runs only in this database, or not at all. */
  readonly smallDatabase?: number;
}

/**
 * BullMQ and RQ delete a key for each job in one script. So at the small size, such a script runs
 * both across shards, in database 0, and within one slot.
 */
const backlogs: readonly Backlog[] = [
  { name: 'BullMQ with drain', command: 'bullmq.cjs drain', smallDatabase: 0 },
  { name: 'BullMQ with clean', command: 'bullmq.cjs clean' },
  { name: 'Sidekiq', command: 'sidekiq.rb', smallDatabase: 2 },
  { name: 'Celery', command: 'celery_backlog.py' },
  { name: 'RQ', command: 'rq_backlog.py', smallDatabase: 2 },
];

describe(`a backlog of ${jobCount} jobs`, function () {
  this.timeout(2 * programTimeoutMs);
  let quorate: RunningCluster;
  let stopCluster: (() => Promise<void>) | undefined;

  before(async function () {
    if (!areProgramsInstalled()) this.skip();
    const clock = isFullSize ? slowClockOptions() : { hasDefaultTimers: true };
    quorate = await startCluster({ shards: 4, redis: true, ...clock });
    stopCluster = () => quorate.stop();
  });
  after(() => stopCluster?.());

  function removeBacklogs(database: number): void {
    const chosen = backlogs.filter(({ smallDatabase }) => isFullSize || smallDatabase === database);
    for (const { name, command } of chosen)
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
    removeBacklogs(0);
    removeBacklogs(1);
  });

  // A program whose connection broke would repeat a removal, and then find a different count.
  describe('after a leader has been killed', () => {
    before(async () => killNode(quorate.cluster, await leaderOf(quorate.cluster)));
    removeBacklogs(2);
  });
});
