/** Fills and deletes ranges on simulated nodes, under the faults and migrations of the watch simulation. */
import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import { runPlan, type Script } from '../node/node-sim.js';
import { addressOf, type NodeWorld } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { drawWatchPlan } from './watch-world.js';
import { cases } from '../../support/cases.js';

const seeds = cases(4);
const keyCount = 6;
const seconds = 6;

class RangeDeleter implements Script {
  private readonly world: NodeWorld;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly onDeleted: () => void;
  /** The numbers of keys that each prefix may have in the end. */
  private readonly allowedCounts = new Map<Buffer, readonly number[]>();

  constructor(world: NodeWorld, onDeleted: () => void) {
    this.world = world;
    this.onDeleted = onDeleted;
    this.random = new SimRandom(world.plan.seed ^ 0xde1);
    this.calls = new ClientCalls(world, 960, this.random.split());
  }

  async play(): Promise<void> {
    const { world, random } = this;
    const untilMs = world.timeline.now + seconds * 1000;
    for (let n = 0; world.timeline.now < untilMs; n++) {
      const tag = random.chance(0.5) ? `{${random.pick(world.plan.tags)}}` : '';
      await this.fillAndDelete(Buffer.from(`${tag}range${n}/`));
      await this.calls.pause(random.between(1, 200));
    }
  }

  async conclude(): Promise<void> {
    for (const [prefix, allowed] of this.allowedCounts) {
      const options = { isRead: true, withinMs: 30_000 };
      const { count } = await this.calls.call(rpc.countRange, { prefix }, options);
      expect(count, prefix.toString()).to.be.oneOf(allowed);
    }
  }

  private async fillAndDelete(prefix: Buffer): Promise<void> {
    const then = Array.from({ length: keyCount }, (_, n) => ({
      put: { key: Buffer.from(`${prefix.toString()}${n}`), value: prefix },
    }));
    if ((await this.sendOnce(rpc.txn.path, rpc.txn.request.encode({ then }))) instanceof KvError)
      return;
    const { path, request, reply } = rpc.deleteRange;
    const answer = await this.sendOnce(path, request.encode({ prefix }));
    if (answer instanceof KvError) {
      this.allowedCounts.set(prefix, answer.outcome === 'unknown' ? [0, keyCount] : [keyCount]);
      return;
    }
    expect(reply.decode(answer)).to.include({ deleted: keyCount, more: false });
    this.allowedCounts.set(prefix, [0]);
    this.onDeleted();
  }

  private sendOnce(path: string, request: Uint8Array): Promise<Uint8Array | KvError> {
    const address = addressOf(this.random.integer(1, this.world.plan.nodes));
    return this.calls.attempt(address, path, request, 3000).catch((error: unknown) => {
      if (error instanceof KvError && error.code !== 'KV_INTERNAL') return error;
      throw error;
    });
  }
}

describe('deletions of ranges under faults', () => {
  it('D556: report the exact count, or an outcome that agrees with the remaining keys', async function () {
    this.timeout(600_000);
    let deletions = 0;
    for (let seed = 1; seed <= seeds; seed++) {
      const { failure } = await runPlan(
        drawWatchPlan(seed),
        { seed, seconds, traceLines: 0 },
        (world) => new RangeDeleter(world, () => deletions++),
      );
      expect(failure, `seed ${seed}`).to.equal(undefined);
    }
    expect(deletions).to.be.above(seeds);
  });
});
