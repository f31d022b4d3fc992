/**
 * A queue whose keys are spread over the shards. One producer commits them in the order in which they
 * are read, and each consumer starts its range after the last key that it has seen.
 *
 * Invariant: no consumer passes an acknowledged job without seeing it.
 */
import { prefixInterval, resumeInterval } from '../../../src/slots/key-interval.js';
import { rpc } from '../../../src/wire/rpc.js';
import type { SimRandom } from '../random.js';
import { isOutcomeUnknown, toText, TxnCalls } from '../txn/txn-calls.js';
import { RangeReader } from './range-reader.js';
import type { WatchWorld } from './watch-world.js';

const prefix = 'paged/';
/** The queue is busy only in bursts of this many writes, which keeps the simulation fast. */
const burstLength = 4;

export class PagedQueue {
  private readonly world: WatchWorld;
  private readonly random: SimRandom;
  private readonly calls: TxnCalls;
  private readonly ranges: RangeReader;
  private readonly reverse: boolean;
  /** The jobs that each consumer has seen, in order. */
  private readonly consumers: readonly number[][] = [[], []];
  private readonly acknowledged: number[] = [];
  private nextJob = 1;
  private writesLeft = 0;

  constructor(world: WatchWorld, place: number, random: SimRandom) {
    this.world = world;
    this.random = random;
    this.calls = new TxnCalls(world.sim, place, random.split());
    this.ranges = new RangeReader(world, random.split());
    this.reverse = random.chance(0.3);
  }

  /** Writes some jobs while the consumers poll. Throws if one of them has skipped a job. */
  async runBurst(): Promise<void> {
    await this.calls.pause(this.random.between(0, 1500));
    this.writesLeft = burstLength;
    await Promise.all([this.produce(), ...this.consumers.map((seen) => this.consume(seen))]);
    for (const seen of this.consumers) {
      const last = seen.at(-1) ?? 0;
      const skipped = this.acknowledged.find((job) => job < last && !seen.includes(job));
      if (skipped !== undefined)
        throw new Error(`a consumer has skipped ${this.formatKey(skipped)}: ${String(seen)}`);
    }
  }

  private get isBusy(): boolean {
    return this.writesLeft > 0 && this.world.sim.isStormy;
  }

  private async produce(): Promise<void> {
    for (; this.isBusy; this.writesLeft--) {
      const jobs = Array.from({ length: this.random.integer(1, 5) }, () => this.nextJob++);
      await this.write(jobs).then(() => this.acknowledged.push(...jobs), isOutcomeUnknown);
    }
  }

  private write(jobs: readonly number[]): Promise<unknown> {
    const pairs = jobs.map((job) => [this.formatKey(job), String(job)] as const);
    const firstKey = pairs[0]?.[0] ?? '';
    if (this.random.chance(0.3)) return this.calls.multi(firstKey, [['MSET', ...pairs.flat()]]);
    const then = pairs.map(([key, job]) => ({
      put: { key: Buffer.from(key), value: Buffer.from(job) },
    }));
    return this.calls.call(
      rpc.txn,
      { then },
      { key: Buffer.from(firstKey), isRead: false, withinMs: 2000 },
    );
  }

  private async consume(seen: number[]): Promise<void> {
    const { random, reverse } = this;
    while (this.isBusy) {
      const lastKey = Buffer.from(this.formatKey(seen.at(-1) ?? 0));
      const range = resumeInterval(prefixInterval(Buffer.from(prefix)), lastKey, reverse);
      const limit = random.chance(0.3) ? random.integer(1, 4) : Infinity;
      const kvs = (await this.ranges.readChecked({ range, reverse, limit })) ?? [];
      seen.push(...kvs.map(({ value }) => Number(toText(value))));
      if (kvs.length > 0) this.world.coverage.count('jobs paged');
      await this.calls.pause(random.between(1, 100));
    }
  }

  /** Every second job has one of the plan's tags, because their slots migrate. */
  private formatKey(job: number): string {
    const { tags } = this.world.sim.plan;
    const tag = job % 2 === 0 ? `{${tags[(job / 2) % tags.length]}}` : '';
    return `${prefix}${500_000 + (this.reverse ? -job : job)}${tag}`;
  }
}
