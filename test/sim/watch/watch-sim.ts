/**
 * Simulates watches, ranges, leases and locks on whole nodes, while slots migrate, keys are pinned, and
 * shards split and merge. After healing, every watcher must have replayed its way to the stored keys.
 */
import { KiB } from '../../../src/runtime/bytes.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { HistoryRetention } from '../../../src/shard/history/stored/history-retention.js';
import { keyspaceCounts } from '../../../src/observe/keyspace-counts.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { replicaWaitMsMax } from '../../../src/watch/replica-reader.js';
import { rpc } from '../../../src/wire/rpc.js';
import { Coverage } from '../coverage.js';
import { formsCovered } from '../forms/form-coverage.js';
import { addForms } from '../forms/form-plan.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import type { NodeCovered } from '../node/node-coverage.js';
import { runPlan, type NodeRunOptions, type Script } from '../node/node-sim.js';
import type { SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { LeaseHolder } from './lease-holder.js';
import { LockContender } from './lock-contender.js';
import { PagedQueue } from './paged-queue.js';
import { RangeReader } from './range-reader.js';
import type { WatchedNames } from './replay.js';
import { WatchClient } from './watch-client.js';
import { drawWatchPlan, watchCovered, WatchWorld } from './watch-world.js';

const watcherCount = 12;
const firstPlace = 960;
/** After healing, the watchers catch up and the leases end within this time. */
const catchUpMsMax = 30_000 + replicaWaitMsMax;

/** The events of the node simulator that matter here. */
export const clusterCovered: readonly NodeCovered[] = [
  'restart',
  'snapshot installed',
  'replica removed from its node',
  'slot handed over',
  'pin handed over',
  'pin emptied',
  'shard split to the end',
  'shard merged to the end',
  ...formsCovered,
];

export const watchKind = {
  name: 'watch',
  seconds: 6,
  coverageSeedsMin: 300,
  covered: [...watchCovered, ...clusterCovered],
  rare: ['watch unavailable'],
  run: async (options: NodeRunOptions) => {
    const coverage = new Coverage(watchCovered);
    const { resumedLeases } = keyspaceCounts;
    const result = await runPlan(
      addForms(drawWatchPlan(options.seed)),
      options,
      (sim) => new WatchScript(new WatchWorld(sim, coverage), options.seconds * 1000),
    );
    if (keyspaceCounts.resumedLeases > resumedLeases)
      coverage.count('lease resumed from a checkpoint');
    return { ...result, coverage: { ...result.coverage, ...coverage.counts } };
  },
};

class WatchScript implements Script {
  private readonly world: WatchWorld;
  private readonly stormMs: number;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly watchers: readonly WatchClient[];
  private readonly holders: readonly LeaseHolder[];
  private readonly contenders: readonly LockContender[];
  private readonly ranges: RangeReader;
  private readonly queue: PagedQueue;
  /** The history retention of every process that has run. */
  private readonly retentions: HistoryRetention[] = [];
  private work: Promise<unknown> = Promise.resolve();

  constructor(world: WatchWorld, stormMs: number) {
    const random = new SimRandom(world.sim.plan.seed ^ 0x77a7c4);
    this.world = world;
    this.stormMs = stormMs;
    this.random = random;
    this.calls = new ClientCalls(world.sim, firstPlace, random.split());
    this.ranges = new RangeReader(world, random.split());
    this.holders = [1, 2].map((n) => new LeaseHolder(world, firstPlace + n, random.split()));
    this.watchers = Array.from(
      { length: watcherCount },
      (_, n) => new WatchClient(world, n, this.drawKeys(n), random.split()),
    );
    this.contenders = [3, 4, 5].map(
      (n) => new LockContender(world, firstPlace + n, random.split()),
    );
    this.queue = new PagedQueue(world, firstPlace + 6, random.split());
  }

  onAssembled(node: SimNode): void {
    this.world.log.follow(node);
    if (node.port !== undefined) this.retentions.push(node.port.components.retention);
    node.port?.components.shards.onShardOpened(({ machine }) => {
      machine.onRoundEvent((event) => {
        if (event.kind === 'advanced' && event.parts.length > 0)
          this.world.coverage.count('piece applied');
      });
    });
  }

  async play(): Promise<void> {
    for (const watcher of this.watchers)
      watcher.connectAfter(this.random.between(0, this.stormMs / 2));
    this.work = Promise.all([
      this.repeat(() => this.write()),
      this.repeat(() => this.ranges.readRandomRange()),
      this.repeat(() => this.queue.runBurst()),
      ...this.holders.map((holder) => this.repeat(() => holder.holdOneLease())),
      ...this.contenders.map((contender) => this.repeat(() => contender.contendOnce())),
    ]).catch((error: unknown) => {
      this.world.sim.fail(error);
    });
    await this.calls.pause(this.stormMs);
    this.checkStoredHistories();
  }

  async conclude(): Promise<void> {
    const { timeline } = this.world.sim;
    await this.work;
    const untilMs = timeline.now + catchUpMsMax;
    for (let missing = await this.findMissing(); missing; missing = await this.findMissing()) {
      if (timeline.now > untilMs) throw new Error(`not within ${catchUpMsMax} ms: ${missing}`);
      await this.calls.pause(200);
    }
    for (const holder of [...this.holders, ...this.contenders]) holder.check();
    this.checkStoredHistories();
  }

  /** The simulator damages no engine, so no read may find a record missing above a floor. */
  private checkStoredHistories(): void {
    const { coverage } = this.world;
    for (const retention of this.retentions) {
      const { reads, isDiskLow, damagedRecords } = retention.takeSample();
      if (damagedRecords > 0) throw new Error('a stored history lacks a record above its floor');
      if (reads > 0) coverage.count('history read from disk');
      if (isDiskLow) coverage.count('history dropped for space');
    }
  }

  /** The watchers agree with the change log, and the range shows that this agrees with the engines. */
  private async findMissing(): Promise<string | undefined> {
    const missing = [...this.watchers, ...this.holders, ...this.contenders]
      .map((each) => each.findMissing())
      .find(Boolean);
    if (missing !== undefined) return missing;
    const isRead = await this.ranges.read({ range: prefixInterval(new Uint8Array()) });
    return isRead ? undefined : 'the keys cannot be read';
  }

  /** Takes turns between a key, a tagged prefix and an untagged prefix. */
  private drawKeys(number: number): WatchedNames {
    const { random } = this;
    const tag = `{${random.pick(this.world.sim.plan.tags)}}`;
    const choices = [
      ['reg', 'del', 'ctr', 'ttl', 'lot0'].map((name) => tag + name),
      [tag, tag, `${tag}l`, `${tag}lot`],
      ['', '', '{', 'free/'],
    ][number % 3];
    return {
      key: random.pick(choices ?? []) ?? '',
      prefix: number % 3 > 0,
      keysOnly: random.chance(0.2),
    };
  }

  private async repeat(act: () => Promise<void>): Promise<void> {
    while (this.world.sim.isStormy) {
      await act();
      await this.calls.pause(this.random.tailed(1, 300));
    }
  }

  /** Adds what the other clients lack: keys in many slots, entries with several or large events, and staged rounds. */
  private async write(): Promise<void> {
    const { random } = this;
    const { tags, bytesPerSecond } = this.world.sim.plan;
    const tag = `{${random.pick(tags)}}`;
    const names = random.chance(0.4)
      ? [`free/${random.integer(0, 20)}`]
      : [0, 1, 2].map((n) => `${tag}lot${n}`);
    if (random.chance(0.15)) names.push(...tags.map((each) => `{${each}}lot3`));
    const isLarge = bytesPerSecond > 1000 * KiB && random.chance(0.05);
    const then = names.map((name) => {
      const key = Buffer.from(name);
      const value = Buffer.alloc(isLarge ? 24 * KiB : 4, random.integer(48, 57));
      const ttlMs = random.chance(0.3) ? random.integer(1, 500) : 0;
      return random.chance(0.15) ? { delete: { key } } : { put: { key, value, ttlMs } };
    });
    try {
      await this.calls.call(
        rpc.txn,
        { then },
        { key: Buffer.from(names[0] ?? ''), isRead: false, withinMs: 2000 },
      );
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
    }
  }
}
