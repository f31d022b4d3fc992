/**
 * Races two agents with promotions, some of which go back, in a deterministic simulation. The source takes
 * points and backups, and its files are pruned and damaged.
 * Calls are delayed, lost and repeated at any later time, commands
 * stall and are killed, and shards lose their leaders or are recovered by force.
 *
 * Invariant: whenever the record calls its target complete, and from the moment at which the promotion
 * begins, the slots hold exactly the content of that point.
 */
import { expect } from 'chai';
import type { StandbyTarget } from '../../../proto/messages.js';
import { pointPath } from '../../../src/backup/format/point-file.js';
import { manifestPath } from '../../../src/backup/format/repository.js';
import { StandbyApplier } from '../../../src/backup/standby/standby-applier.js';
import type { PromotionRequest } from '../../../src/backup/standby/promotion-goal.js';
import { Promotion } from '../../../src/backup/standby/promotion.js';
import { noLimit } from '../../../src/backup/standby/source.js';
import type { StandbyRecord } from '../../../src/meta/topology/standby.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { Unhealthy, UsageError } from '../../../src/runtime/command-errors.js';
import { messageOf } from '../../../src/runtime/errors.js';
import { PointSite } from '../../backup/retention/point-site.js';
import { SimRandom } from '../random.js';
import { CommandProcess, LostCall, settle, type PendingCall } from './command-process.js';
import { StandbyCluster, tags } from './standby-cluster.js';

const faultyEvents = 600;
/** A promotion must end within this many events once the faults have ended. */
const calmEventsMax = 2000;
/** Two values of this size fill a step, so that the changes of a slot take several. */
const largeValueBytes = 260 * KiB;

/** A run with many seeds must meet each of these situations. */
export const situations = [
  'point as target',
  'backup as later target',
  'abandoned point',
  'abandoned backup',
  'divergence',
  'promotion during faults',
  'promotion overtaken by an agent',
  'killed promotion',
  'promotion that went back',
  'limit replaced by another promotion',
] as const;
export type Situation = (typeof situations)[number];

interface Goal {
  readonly point: number;
  readonly isExact: boolean;
  readonly rewind?: boolean;
}

export class StandbySimulation {
  readonly seen = new Set<Situation>();
  readonly cluster = new StandbyCluster();
  private readonly site = new PointSite();
  private readonly random: SimRandom;
  private readonly largeValueShare: number;
  private readonly processes = new Map<CommandProcess, 'agent' | 'promotion'>();
  /** The network may deliver each of these requests again, or for the first time. */
  private readonly strayCalls: PendingCall[] = [];
  private readonly failures: unknown[] = [];
  private readonly goals: Goal[] = [];
  private readonly reported: StandbyTarget[] = [];
  private event = 0;
  private wasRecovered = false;
  private lastRecord: StandbyRecord = this.cluster.record;
  /** The target that was current when the promotion began. */
  private fixed: StandbyTarget | undefined;
  private lastChecked = '';
  /** The highest point that the standby has ever applied. */
  private highestPoint = 0;

  constructor(seed: number) {
    this.random = new SimRandom(seed);
    this.largeValueShare = seed % 4 === 0 ? 0.2 : 0;
  }

  async run(): Promise<void> {
    try {
      await this.changeKeys().backup();
      await this.runWithFaults();
      if (this.fixed !== undefined) this.seen.add('promotion during faults');
      await this.finishPromotion();
      for (const call of this.random.shuffled(this.strayCalls)) await call.execute();
      await this.check();
      this.checkResult();
    } finally {
      for (const process of this.processes.keys()) process.kill();
      await this.settle();
    }
  }

  private async runWithFaults(): Promise<void> {
    const { random } = this;
    const firstPromotion = random.integer(100, faultyEvents);
    while (this.event < faultyEvents && this.cluster.record.state !== 'promoted') {
      while (this.count('agent') < 2) this.startAgent();
      if (this.event >= firstPromotion && this.count('promotion') < 2 && random.chance(0.05))
        this.startPromotion(this.chooseGoal());
      await this.runEvent(
        random.weighted<() => unknown>([
          [() => this.deliverCalls(), 160],
          [() => this.deliverStrayCall(), 24],
          [() => this.loseCall(), 3],
          [() => this.stallProcess(), 4],
          [() => this.killProcess(), 1.5],
          [() => this.failLeader(), 3],
          [() => this.recoverByForce(), 0.3],
          [() => this.changeKeys().point(), 10],
          [() => this.takeBackup(), 2],
          [() => this.damageFile(), 1],
          [() => this.prune(), 0.6],
        ]),
      );
    }
  }

  /** Takes a sound backup, after which a promotion must succeed while the agents still run. */
  private async finishPromotion(): Promise<void> {
    await this.runEvent(() => this.changeKeys().backup());
    this.site.clock.jump(60_000);
    const point = this.site.contents.size;
    while (this.reported.length === 0) {
      expect(this.event, 'events until the promotion').to.be.below(faultyEvents + calmEventsMax);
      // Only a named point replaces an unfinished promotion at another one.
      const { limit, state } = this.cluster.record;
      const isExact = limit !== undefined && state === 'following';
      if (this.count('promotion') === 0) this.startPromotion({ point, isExact });
      await this.runEvent(() => this.deliverCalls());
    }
  }

  private async runEvent(run: () => unknown): Promise<void> {
    this.event++;
    await this.settle();
    await run();
    await this.settle();
    if (this.failures.length > 0) throw this.failures[0];
    await this.check();
  }

  /** Waits until every process waits for a call. */
  private settle(): Promise<void> {
    return settle([...this.processes.keys()]);
  }

  // ---- commands

  private count(kind: 'agent' | 'promotion'): number {
    return [...this.processes.values()].filter((each) => each === kind).length;
  }

  private start(kind: 'agent' | 'promotion', run: (own: CommandProcess) => Promise<void>): void {
    const process = new CommandProcess(this.cluster.client, this.site.repository);
    this.processes.set(process, kind);
    process.start(() =>
      run(process)
        .catch((error: unknown) => this.judgeError(error))
        .finally(() => this.processes.delete(process)),
    );
  }

  private startAgent(): void {
    this.start('agent', async (process) => {
      const applier = new StandbyApplier(process);
      while (!process.isKilled)
        try {
          const record = await applier.records.read();
          if (record.state === 'following' && record.limit === undefined)
            await applier.advance(record, noLimit);
        } catch (error) {
          this.judgeError(error);
        }
    });
  }

  private chooseGoal(): Goal {
    const newest = this.site.contents.size;
    if (this.random.chance(0.45)) return { point: newest, isExact: false };
    const applied = this.cluster.record.applied?.point ?? 1;
    if (this.random.chance(0.4))
      return { point: this.random.integer(applied, newest), isExact: true };
    return {
      point: this.random.integer(Math.max(1, applied - 5), applied),
      isExact: true,
      rewind: true,
    };
  }

  private startPromotion(goal: Goal): void {
    this.goals.push(goal);
    this.start('promotion', async ({ client, source, notify, lines }) => {
      const point = goal.isExact ? goal.point : this.fixed?.point;
      const request: PromotionRequest = { force: true, point, rewind: goal.rewind === true };
      const configure = (): Promise<void> => Promise.resolve();
      const { state } = await new Promotion({ client, source, notify, request, configure }).run();
      this.reported.push(state);
      if (point !== undefined) expect(state.point, 'the reported point').to.equal(point);
      const printed = Number(/^using point (\d+) of/m.exec(lines.join('\n'))?.[1] ?? state.point);
      if (state.point > printed) this.seen.add('promotion overtaken by an agent');
    });
  }

  /** Records an error unless the injected faults explain it. */
  private judgeError(error: unknown): void {
    const isAboutSlots =
      /differ from|has lost its data|has not accepted|is incomplete|refused/.test(messageOf(error));
    const isExpected = isAboutSlots
      ? this.wasRecovered
      : [LostCall, Unhealthy, UsageError].some((kind) => error instanceof kind);
    if (!isExpected) this.failures.push(error);
  }

  private stallProcess(): void {
    const process = this.random.pick([...this.processes.keys()]);
    if (process !== undefined) process.stalledUntil = this.event + this.random.integer(10, 120);
  }

  private killProcess(): void {
    const process = this.random.pick([...this.processes.keys()]);
    if (process === undefined) return;
    if (this.processes.get(process) === 'promotion' && this.fixed)
      this.seen.add('killed promotion');
    this.strayCalls.push(...process.listCalls());
    process.kill();
  }

  // ---- network and standby

  private listCalls(): readonly PendingCall[] {
    return [...this.processes.keys()]
      .filter(({ stalledUntil }) => stalledUntil <= this.event)
      .flatMap((process) => process.listCalls());
  }

  /** Delivers some requests and replies. The requests to one shard share an apply batch. */
  private async deliverCalls(): Promise<void> {
    const calls = this.random.shuffled(this.listCalls()).slice(0, this.random.integer(1, 3));
    const deliver = async (call: PendingCall): Promise<void> => {
      if (call.deliverReply !== undefined) return call.deliverReply();
      this.strayCalls.push(call);
      call.deliverReply = await call.execute();
    };
    await Promise.all(calls.map(deliver));
  }

  private async deliverStrayCall(): Promise<void> {
    const calls = this.strayCalls.slice(this.random.chance(0.5) ? -30 : 0);
    await Promise.all(
      this.random
        .shuffled(calls)
        .slice(0, 3)
        .map((call) => call.execute()),
    );
  }

  private loseCall(): void {
    const call = this.random.pick(this.listCalls());
    if (call === undefined) return;
    this.strayCalls.push(call);
    call.fail();
  }

  /** The replies of the old leader are lost, so the clients send their requests to the new one. */
  private async failLeader(): Promise<void> {
    const group = this.random.integer(0, 2);
    for (const call of this.listCalls()) if (call.group === group) call.deliverReply = undefined;
    if (group === 0) return;
    const shard = this.cluster.getShard(group);
    await (this.random.chance(0.7)
      ? shard.crash(this.random.integer(0, 12))
      : shard.replaceLeader());
  }

  private async recoverByForce(): Promise<void> {
    if (this.cluster.record.state !== 'following') return;
    this.wasRecovered = true;
    await this.cluster.recoverByForce(this.random.integer(1, 2), this.random.integer(1, 30));
  }

  // ---- source

  private changeKeys(): PointSite {
    const { site, random } = this;
    site.clock.jump(site.intervalMs);
    for (let left = random.integer(0, 8); left > 0; left--) {
      const key = `${random.pick(tags) ?? ''}${random.integer(1, 4)}`;
      const length = random.chance(this.largeValueShare) ? largeValueBytes : 0;
      random.weighted<() => unknown>([
        [() => site.put(key, `${this.event}.${left}`.padEnd(length)), 60],
        [() => site.delete(key), 25],
        [() => site.copySlot(key), 6],
        [() => site.pin(key), 3],
        [() => site.unpin(key), 6],
        [() => site.endRun(), 5],
        [() => site.flush(), 1],
      ])();
    }
    return site;
  }

  private takeBackup(): Promise<unknown> {
    if (this.random.chance(0.2)) this.site.restart();
    return this.changeKeys().backup();
  }

  /** Deletes a file that the standby needs now or soon, or marks a point as wrong. */
  private async damageFile(): Promise<void> {
    const { site, random } = this;
    const { target, applied } = this.cluster.record;
    const point = random.integer(applied?.point ?? 1, site.contents.size);
    if (target && target.id !== applied?.id && target.backup !== '')
      site.store.files.delete(manifestPath(target.backup));
    else if (random.chance(0.2))
      await site.repository.markPoints({ first: point, last: point, kind: 'mismatched' });
    else {
      const files = site.listLogFiles().filter((path) => path.startsWith(formatPointStem(point)));
      const isPack = random.chance(0.5);
      for (const path of files.filter((each) => each.endsWith('.pack') === isPack))
        site.store.files.set(path, Buffer.from('damaged'));
    }
  }

  /** Deletes everything before the newest backup. */
  private async prune(): Promise<void> {
    const { repository, store } = this.site;
    const [newest, ...older] = (await repository.listCompleteBackups()).toReversed();
    if (newest === undefined) return;
    for (const name of older) store.files.delete(manifestPath(name));
    const first = formatPointStem((await repository.read(newest)).point?.number ?? 0);
    for (const path of this.site.listLogFiles()) if (path < first) store.files.delete(path);
  }

  // ---- checks

  private async check(): Promise<void> {
    const { record, shards, servingSlots } = this.cluster;
    const { state, target, applied, divergence } = record;
    this.noteSituations(record);
    expect(divergence, 'a false alarm').not.to.include('checksums');
    if (state !== 'following') this.fixed ??= target;
    else expect(servingSlots, 'slots that serve before the promotion').to.equal(0);
    const expected = this.fixed ?? (target?.id === applied?.id && divergence === '' && applied);
    const version = JSON.stringify([expected, shards.map(({ log }) => log.length)]);
    if (!expected || version === this.lastChecked) return;
    this.lastChecked = version;
    const content = await this.cluster.readContent();
    const wanted = this.site.contents.get(expected.point) ?? {};
    const differing = Object.keys({ ...content, ...wanted }).filter(
      (key) => content[key] !== wanted[key],
    );
    expect(differing, `keys that differ from point ${expected.point}`).to.deep.equal([]);
  }

  private noteSituations(record: StandbyRecord): void {
    const { target, applied, divergence } = record;
    const { target: before, limit } = this.lastRecord;
    if (limit !== undefined && (record.limit ?? limit) !== limit)
      this.seen.add('limit replaced by another promotion');
    this.highestPoint = Math.max(this.highestPoint, applied?.point ?? 0);
    if (
      limit !== undefined &&
      record.state !== 'following' &&
      (applied?.point ?? 0) < this.highestPoint
    )
      this.seen.add('promotion that went back');
    this.lastRecord = record;
    if (divergence !== '') this.seen.add('divergence');
    if (before === undefined || target?.id === before.id) return;
    this.seen.add(target?.backup === '' ? 'point as target' : 'backup as later target');
    if ((applied?.id ?? 0) < before.id)
      this.seen.add(before.backup === '' ? 'abandoned point' : 'abandoned backup');
  }

  private checkResult(): void {
    const { record, servingSlots } = this.cluster;
    const { point = 0 } = this.fixed ?? {};
    expect([record.state, servingSlots]).to.deep.equal(['promoted', tags.length]);
    for (const target of [record.applied, ...this.reported])
      expect(target).to.deep.equal(this.fixed);
    const isWanted = this.goals.some((goal) =>
      goal.isExact ? point === goal.point : point >= goal.point,
    );
    expect(isWanted, `a command has asked for point ${point}`).to.equal(true);
    if (!this.goals.some(({ rewind }) => rewind === true))
      expect(point, 'the point of a promotion without --rewind').to.be.at.least(this.highestPoint);
  }
}

/** Returns the text with which the paths of a point's file and of its packs begin. */
function formatPointStem(number: number): string {
  return pointPath(number).replace('.point', '');
}
