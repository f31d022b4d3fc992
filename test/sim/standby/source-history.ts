/**
 * The source of the operator's simulation: a cluster, its `backup run`, and the locations that an operator
 * may name. It remembers which writes each point and backup has, independently of the files.
 */
import { expect } from 'chai';
import type { StandbyTarget } from '../../../proto/messages.js';
import type { PlannedPrimary } from '../../../src/backup/standby/primary.js';
import { decodeClusterLevel, hasFeature } from '../../../src/config/level.js';
import { UsageError } from '../../../src/runtime/command-errors.js';
import { ManualClock } from '../../support/manual-clock.js';
import type { Content } from '../../backup/points/point-model.js';
import { PointSite } from '../../backup/retention/point-site.js';
import { MemoryStore } from '../../backup/support/memory-store.js';
import type { SimRandom } from '../random.js';
import { tags } from './standby-cluster.js';

export const intervalMs = 10_000;

/** A write without a value deletes its key. */
interface Write {
  readonly key: string;
  readonly value?: string;
}

/** A state of the source is the sequence of writes that has led to it. */
export type Writes = readonly Write[];

/** The location 'advised' is the one that a refusal has last described. */
export type LocationName = 'current' | 'lagging' | 'former' | 'foreign' | 'empty' | 'advised';

type StateId = Pick<StandbyTarget, 'hash' | 'backup'>;

interface StoredState {
  readonly writes: Writes;
  readonly location: MemoryStore;
}

export function computeContent(writes: Writes): Content {
  const content = new Map<string, string>();
  for (const { key, value } of writes)
    if (value === undefined) content.delete(key);
    else content.set(key, value);
  return Object.fromEntries(content);
}

export function includesWrites(state: Writes, writes: Writes): boolean {
  return writes.every((write, n) => state[n] === write);
}

/**
 * Returns true if `state` is older than `other`. After the source was put back, each of two states can
 * have writes that the other lacks, and only the sum of the slots' change numbers orders them.
 */
export function isOlder(state: Writes, other: Writes): boolean {
  const sumChanges = (writes: Writes): number =>
    tags.reduce((sum, tag) => sum + writes.findLastIndex(({ key }) => key.startsWith(tag)), 0);
  return sumChanges(state) < sumChanges(other);
}

export class SourceHistory {
  /** This clock shows the true time. */
  readonly clock = new ManualClock();
  readonly locations: Record<LocationName, MemoryStore> = {
    current: new MemoryStore(),
    lagging: new MemoryStore(),
    former: new MemoryStore(),
    foreign: new MemoryStore(),
    empty: new MemoryStore(),
    advised: new MemoryStore(),
  };
  /** The writes that the source has acknowledged. */
  writes: Writes = [];
  /** The clock of `backup run` is ahead by this much. */
  clockErrorMs = 0;
  /** The true times of all cuts. */
  readonly cutTimesMs: number[] = [];
  private site = new PointSite(this.locations.current, this.clock);
  private readonly random: SimRandom;
  /** The states by the hash of their point, or by the id of a backup without a point. */
  private readonly states = new Map<string, StoredState>();
  /** The files of the current location after each cut, which the lagging copy has yet to receive. */
  private readonly unsent: ReadonlyMap<string, Buffer>[] = [];
  private readonly lagCuts: number;
  private writeCount = 0;

  constructor(random: SimRandom) {
    this.random = random;
    this.lagCuts = random.integer(1, 4);
  }

  get newestPoint(): number {
    return this.site.contents.size;
  }

  async start(): Promise<void> {
    const foreign = new PointSite(this.locations.foreign, this.clock);
    await foreign.point({ clusterId: 'other', identity: 'other/1' });
    await this.writeKeys().takeBackup();
  }

  findState({ hash, backup }: StateId): StoredState {
    return this.states.get(hash || backup) ?? expect.fail('the source never had this state');
  }

  findWrites(state: StateId): Writes {
    return this.findState(state).writes;
  }

  /** Returns a primary that takes no writes while a command runs, and whose end is its acknowledged writes. */
  createPrimary(): PlannedPrimary {
    const succeed = (): Promise<void> => Promise.resolve();
    return {
      check: (_, { level }) =>
        hasFeature(decodeClusterLevel(level), 'closure')
          ? succeed()
          : Promise.reject(new UsageError('--planned needs level 9: run quorate cluster upgrade')),
      close: succeed,
      confirmClosed: succeed,
      readEnd: () =>
        Promise.resolve(({ point: { hash } }) =>
          includesWrites(this.findWrites({ hash, backup: '' }), this.writes),
        ),
    };
  }

  writeKeys(): this {
    for (let left = this.random.integer(1, 3); left > 0; left--) {
      const key = `${this.random.pick(tags) ?? ''}${this.random.integer(1, 3)}`;
      this.write(this.random.chance(0.25) ? { key } : { key, value: String(++this.writeCount) });
    }
    return this;
  }

  flush(): this {
    for (const key of Object.keys(computeContent(this.writes))) this.write({ key }).copySlot(key);
    return this;
  }

  takePoint(): Promise<void> {
    return this.cut(async () => (await this.site.point()).hash);
  }

  takeBackup(): Promise<void> {
    return this.cut(async () => (await this.site.backup()).point?.sha256 ?? '');
  }

  takeBackupWithoutPoint(): Promise<void> {
    return this.cut(async () => (await this.site.manualBackup()).id);
  }

  restartLog(): this {
    this.site.restart();
    return this;
  }

  /** Puts the source's disks back to an older state. `backup run` notices that, and restarts the log. */
  putBack(): this {
    const { contents } = this.site;
    this.writes = this.writes.slice(0, this.random.integer(1, this.writes.length));
    this.openSite();
    for (const [number, content] of contents) this.site.contents.set(number, content);
    return this;
  }

  /** Restarts `backup run` with a new location, whose points are numbered from 1. */
  moveLocation(): Promise<void> {
    this.locations.former = this.locations.current;
    this.locations.current = new MemoryStore();
    this.locations.lagging = new MemoryStore();
    this.unsent.length = 0;
    this.openSite();
    return this.takeBackup();
  }

  /** Overwrites the data files of a point in the current location, without changing their sizes. */
  async damagePoint(): Promise<void> {
    const { files } = this.locations.current;
    const path = await this.site.findPack(this.random.integer(1, this.newestPoint));
    const bytes = files.get(path);
    if (bytes !== undefined) files.set(path, Buffer.alloc(bytes.length));
  }

  private openSite(): void {
    this.site = new PointSite(this.locations.current, this.clock);
    for (const write of this.writes) this.applyWrite(write);
  }

  private write(write: Write): PointSite {
    this.writes = [...this.writes, write];
    return this.applyWrite(write);
  }

  private applyWrite({ key, value }: Write): PointSite {
    return value === undefined ? this.site.delete(key) : this.site.put(key, value);
  }

  /** Lets one interval pass, and calls `take`, which returns the key of the new state. */
  private async cut(take: () => Promise<string>): Promise<void> {
    const { clock, locations, unsent } = this;
    // The model adds an interval to the time of each cut.
    this.site.nowMs = clock.wallMs() + this.clockErrorMs;
    clock.jump(intervalMs);
    this.cutTimesMs.push(clock.wallMs());
    this.states.set(await take(), { writes: this.writes, location: locations.current });
    clock.jump(100);
    unsent.push(new Map(locations.current.files));
    if (unsent.length <= this.lagCuts) return;
    locations.lagging.files.clear();
    for (const [path, bytes] of unsent.shift() ?? []) locations.lagging.files.set(path, bytes);
  }
}
