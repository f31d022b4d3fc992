/** Tests that the jobs of one round do not share their fate. */
import { expect } from 'chai';
import type { RoundExecutor } from '../../../src/shard/transactions/job.js';
import { textExecutor, TextJob } from './text-jobs.js';
import { keyOn, World } from './world.js';

const [a, b] = [keyOn(1), keyOn(2)];

describe('the callers of one round', () => {
  let world: World;
  /** The number of jobs in each round so far. */
  let lengths: number[];
  /** Called after each execution. If it returns true, the round's reads are outdated. */
  let conflicts: (jobs: readonly TextJob[]) => boolean;

  const executor: RoundExecutor<TextJob> = {
    async execute(jobs, reader) {
      const { parts, finished } = await textExecutor.execute(jobs, reader);
      lengths.push(jobs.length);
      if (!conflicts(jobs)) return { parts, finished };
      return { parts: parts.map((part) => ({ ...part, change: part.change + 1 })), finished };
    },
  };

  function submit(isBlocking = false): TextJob {
    const job = Object.assign(TextJob.appendAll([a, b], 'x'), { isBlocking });
    world.leader(1).shard.transactions.submit(job, executor);
    return job;
  }

  beforeEach(async () => {
    world = await World.start();
    lengths = [];
  });
  afterEach(() => world.close());

  it('D240: a timeout has an unknown outcome, and does not abort the round', async () => {
    const [hurried, other] = [submit(), submit()];
    let wasUnknown = false;
    conflicts = () => {
      wasUnknown = hurried.call.mayHaveApplied;
      hurried.call.end();
      return false;
    };
    await world.outcome(other);
    expect([wasUnknown, lengths]).to.deep.equal([true, [2]]);
    expect(await world.finalValues([a, b])).to.deep.equal(['xx', 'xx']);
  });

  it('D04: a job that times out in the queue never runs', async () => {
    const [hurried, other] = [submit(), submit()];
    conflicts = () => false;
    hurried.call.end();
    await world.outcome(other);
    expect([hurried.call.mayHaveApplied, hurried.executions]).to.deep.equal([false, 0]);
  });

  it('D241: blocking jobs that end one after another cost the others one repeat', async () => {
    const pops = Array.from({ length: 8 }, () => submit(true));
    const other = submit();
    conflicts = (jobs) => {
      const pop = jobs.find(({ isBlocking }) => isBlocking);
      if (pop !== undefined) pop.call.end();
      return false;
    };
    for (const job of [other, ...pops]) await world.outcome(job);
    expect(other.executions).to.equal(2);
    expect(await world.finalValues([a, b])).to.deep.equal(['x', 'x']);
  });

  it('D241: a job that always conflicts ends up alone, behind all others', async () => {
    const culprit = submit();
    const others = Array.from({ length: 7 }, () => submit());
    conflicts = (jobs) => {
      if (lengths.length <= 3) others.push(submit());
      if (culprit.executions === 6) culprit.call.end();
      return jobs.includes(culprit);
    };
    await world.outcome(culprit);
    expect(lengths).to.deep.equal([8, 8, 4, 2, 1, 1, 2, 4, 3, 1]);
    expect(others.map(({ result }) => result)).to.deep.equal(others.map(() => 'OK'));
  });

  /** Makes the first three rounds lose their reservation on a shard, while new jobs arrive. */
  async function woundThrice(shard: number): Promise<void> {
    conflicts = () => {
      if (lengths.length > 3) return false;
      world
        .leader(shard)
        .shard.reservations.exclude(() => true)
        .end();
      submit();
      return false;
    };
    await world.outcome(submit());
  }

  for (const [role, shard] of Object.entries({ coordinator: 1, participant: 2 }))
    it(`a round that is wounded at its ${role} still takes new jobs`, async () => {
      await woundThrice(shard);
      expect(lengths).to.deep.equal([1, 2, 3, 4]);
    });
});
