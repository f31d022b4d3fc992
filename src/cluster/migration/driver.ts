/**
 * Drives one migration, on the node that leads its source shard. It remembers nothing that matters: what
 * to do next is read off the slots' states at both ends, so the next leader continues where this one
 * stopped, at any step. It only says steps; whether one counts is decided in the shards' logs.
 *
 * A few slots at a time go all the way: export, copy, freeze, last changes, seal, handover, activate,
 * told to the metadata group, collected.
 */
import type { GroupId } from '../../../raft/index.js';
import { KvError } from '../../errors.js';
import type { MetaCommand } from '../../meta/commands.js';
import { iterateSlots, slotsToSpans } from '../../slots/slot-spans.js';
import type { Clock } from '../../observe/clock.js';
import type { Log } from '../../observe/log.js';
import type { Slot } from '../../slots/slot.js';
import {
  bareTerms,
  bytesOfParts,
  noTerms,
  type ChunkPart,
  type MigrationStep,
  type SlotStepKind,
  type SlotTerms,
} from '../../shard/migration/migration-step.js';
import { isServing, SlotOwnership, type SlotState } from '../../shard/migration/slot-state.js';
import type { MigrationStats, MigrationSpec, SourceShard, StepAtTarget } from './order.js';
import { FreezeTimer } from './freeze-watch.js';
import { MigrationCopy } from './copy.js';
import { MigrationTarget, retryableError } from './target.js';
import { ClientBackoff, Throttle } from './throttle.js';

export interface MigrationDriverOptions {
  readonly id: number;
  readonly shard: SourceShard;
  readonly stepAtTarget: StepAtTarget;
  readonly clock: Clock;
  readonly log: Log;
  /** Undefined: nothing more is to be done about it. */
  readonly spec: () => MigrationSpec | undefined;
  /** A command of the metadata group. Rejects with KvError. */
  readonly proposeMetaCommand: (command: MetaCommand) => Promise<void>;
}

/**
 * Slots that go together, and are frozen at one time, after all of them were copied. Each batch costs eight
 * entries or more in three logs, one after the other; a larger one costs its slots a longer freeze as well: at
 * full load 110 ms (p99) for 128 of them, 132 for 256.
 */
const batchSlotsMax = 128;
const batchBytesMax = 2 * 1024 * 1024;
/** Slots in one command that ends an export or an import. */
const slotsPerEndStepMax = 512;
const retryDelayMs = 200;
const targetTimeoutMs = 2000;

export class MigrationDriver {
  private readonly options: MigrationDriverOptions;
  private readonly throttle: Throttle;
  private readonly clientBackoff: ClientBackoff;
  private readonly target: MigrationTarget;
  private readonly copy: MigrationCopy;
  private readonly freezes: FreezeTimer;
  /** Leadership under which everything of the log was seen applied here; 0: not yet. */
  private caughtUpLeadership = 0;
  private lastProgressMs: number;
  private closed = false;
  private wake: () => void = () => undefined;
  private bytes = 0;
  private records = 0;
  private stallReason = '';

  constructor(options: MigrationDriverOptions) {
    this.options = options;
    this.throttle = new Throttle(options.clock);
    this.clientBackoff = new ClientBackoff(options.clock);
    this.target = new MigrationTarget(options);
    this.copy = new MigrationCopy({ id: options.id, shard: options.shard, target: this.target });
    this.freezes = new FreezeTimer(options.clock);
    this.lastProgressMs = options.clock.monotonicMs();
  }

  get sourceId(): GroupId {
    return this.options.shard.id;
  }

  get stats(): MigrationStats {
    const { bytes, records, stallReason } = this;
    const freezes = this.freezes.completedMs;
    const { shard, id, spec } = this.options;
    const left = [...iterateSlots(spec()?.slots ?? [])]
      .map((slot) => shard.slotState(slot))
      .filter((state) => isServing(state) && state.ended < id);
    const lag = this.copy.lag(this.slotsIn(SlotOwnership.exporting, SlotOwnership.frozen));
    return {
      slotsLeft: left.length,
      keysLeft: sumField(left, 'keys'),
      bytesLeft: sumField(left, 'bytes'),
      bytes,
      records,
      lag,
      freezes,
      stallReason,
    };
  }

  close(): void {
    this.closed = true;
    this.wake();
  }

  /** The order may have changed: not to be found out only after a pause. */
  wakeUp(): void {
    this.wake();
  }

  /** Ends when nothing is left to be done, or somebody else leads. */
  async run(): Promise<void> {
    for (let spec = this.spec(); spec !== undefined; spec = this.spec()) {
      const hasProgressed = (await this.attempt(() => this.runStep(spec))) === true;
      const stalledMs = this.stalledMs(spec);
      if (hasProgressed && stalledMs <= spec.giveUpMs) continue;
      await this.attempt(() => this.thawIfOverdue(0));
      const stallReason =
        this.stallReason || 'clients change the slots faster than the changes can be copied';
      const why = `no progress for ${Math.round(stalledMs / 1000)} s: ${stallReason}`;
      // The source continues to serve, and keeps its data.
      if (stalledMs > spec.giveUpMs) await this.attempt(() => this.fail(why));
      if (this.spec() !== undefined) await this.sleep(retryDelayMs);
    }
  }

  /** How long a migration that could fail has got nowhere. */
  private stalledMs({ goal, canFail }: MigrationSpec): number {
    const nowMs = this.options.clock.monotonicMs();
    if (goal !== 'go' || !canFail) this.lastProgressMs = nowMs;
    return nowMs - this.lastProgressMs;
  }

  /** Undefined: it was not possible now. */
  private async attempt<T>(work: () => Promise<T>): Promise<T | undefined> {
    try {
      return await work();
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      this.recordStall(error.message);
      // What was asked for may have been carried out, and not be applied here yet.
      if (error.outcome !== 'notApplied') this.caughtUpLeadership = 0;
      // Nothing is frozen before the target was heard of again.
      this.target.markUnreachable();
      return undefined;
    }
  }

  private spec(): MigrationSpec | undefined {
    return this.closed || !this.options.shard.isLeader ? undefined : this.options.spec();
  }

  private async runStep(spec: MigrationSpec): Promise<boolean> {
    await this.catchUp(spec);
    const hasProgressed = await this.advance(spec);
    if (hasProgressed) this.stallReason = '';
    return hasProgressed;
  }

  /**
   * A new leader may not have applied all that its log holds: slots would look as
   * they no longer are. What it logs itself is applied behind all of that.
   */
  private async catchUp(spec: MigrationSpec): Promise<void> {
    const { leadership } = this.options.shard;
    if (this.caughtUpLeadership === leadership) return;
    await this.proposeAtSource(spec, 'exportBegin', []);
    this.caughtUpLeadership = leadership;
  }

  private recordProgress(): void {
    this.lastProgressMs = this.options.clock.monotonicMs();
  }

  private recordStall(message: string): void {
    const { id, log } = this.options;
    if (message !== this.stallReason) log('warn', { migration: id, message }, 'a migration waits');
    this.stallReason = message;
  }

  private async fail(reason: string): Promise<void> {
    const { id, log } = this.options;
    log('error', { migration: id, reason }, 'a migration fails');
    await this.proposeMetaCommand({ kind: 'failMigration', id, reason });
  }

  private async proposeMetaCommand(command: MetaCommand): Promise<void> {
    try {
      await this.options.proposeMetaCommand(command);
    } catch (error) {
      // Without the metadata group nothing can end: to wait for it is no failure of the migration.
      this.recordProgress();
      throw error;
    }
  }

  // ---- what is to be done next

  /** True: something has moved on, and more is to be done at once. */
  private async advance(spec: MigrationSpec): Promise<boolean> {
    const handedOver = this.slotsIn(SlotOwnership.handedOver);
    if (handedOver.length > 0)
      return this.activateAndCollect(spec, handedOver.slice(0, slotsPerEndStepMax));
    if (spec.goal === 'drop' || spec.goal === 'settle') return this.abort(spec);
    const frozen = this.slotsIn(SlotOwnership.frozen);
    if (frozen.length === 0) this.freezes.cancel();
    else return this.handOver(spec, frozen);
    const exporting = this.slotsIn(SlotOwnership.exporting);
    if (spec.goal === 'pause') {
      await this.failIfPausedTooLong(spec, exporting);
      return false;
    }
    if (exporting.length > 0) return this.copyBatch(spec, exporting);
    return this.beginBatch(spec);
  }

  /** Slots of this migration in one of these states, in order. */
  private slotsIn(...ownerships: readonly SlotOwnership[]): Slot[] {
    const { shard, id } = this.options;
    return [...shard.slotsInMigration]
      .filter((slot) => {
        const { ownership, migration } = shard.slotState(slot);
        return migration?.id === id && ownerships.includes(ownership);
      })
      .sort((a, b) => a - b);
  }

  private async beginBatch(spec: MigrationSpec): Promise<boolean> {
    const { id, shard } = this.options;
    const batch: Slot[] = [];
    let bytes = 0;
    let leftAtSource: Slot | undefined;
    for (const slot of iterateSlots(spec.slots)) {
      const state = shard.slotState(slot);
      if (state.ownership !== SlotOwnership.owned) continue;
      if (state.ended >= id) leftAtSource ??= slot;
      else {
        bytes += state.bytes;
        const isFull = batch.length >= batchSlotsMax || bytes > batchBytesMax;
        if (batch.length > 0 && isFull) break;
        batch.push(slot);
      }
    }
    if (batch.length === 0) {
      if (leftAtSource !== undefined && spec.canFail)
        await this.fail(
          `slot ${leftAtSource} was not handed over and stays with its source: start another migration for it`,
        );
      return false;
    }
    this.target.clearReports();
    this.copy.resetForBatch();
    this.clientBackoff.begin(shard.operations);
    await this.proposeAtSource(spec, 'exportBegin', bareTerms(batch));
    if (!batch.some((slot) => shard.slotState(slot).migration?.id === id)) {
      this.recordStall(`keys of slot ${batch[0] ?? ''} are on their way into a pin or back`);
      return false;
    }
    this.recordProgress();
    return true;
  }

  // ---- copy

  private async copyBatch(spec: MigrationSpec, slots: readonly Slot[]): Promise<boolean> {
    if (!this.target.hasReportsFor(slots))
      return this.beginImport(spec, slots, await this.copy.nextParts(slots));
    const problem = this.target.findPermanentRejection(slots);
    if (problem !== undefined) {
      if (spec.canFail) await this.fail(problem);
      return false;
    }
    const lag = this.copy.lag(slots);
    const copied = this.copy.isComplete(slots);
    if (copied && this.copy.recordLowestLag(lag)) this.recordProgress();
    if (copied && this.copy.shouldFreeze(lag)) {
      // While the rate was kept to it may have gone.
      return this.target.isReachable ? this.freeze(spec, slots) : this.beginImport(spec, slots);
    }
    const parts = await this.copy.nextParts(slots);
    if (copied) this.copy.recordRound(bytesOfParts(parts));
    if (parts.length > 0) await this.sendChunk(spec, parts, slots, {});
    else await this.beginImport(spec, slots);
    if (!copied) this.recordProgress();
    return true;
  }

  /** Makes room at the target, or finds out how far it is. */
  private async beginImport(
    spec: MigrationSpec,
    slots: readonly Slot[],
    parts: readonly ChunkPart[] = [],
  ): Promise<boolean> {
    const terms = slots.map((slot): SlotTerms => {
      const { epoch, migration, pins, lastPin } = this.options.shard.slotState(slot);
      return { ...noTerms, slot, epoch, change: migration?.from ?? 0, pins, lastPin };
    });
    await this.sendChunk(spec, parts, slots, { before: [this.buildStep('importBegin', terms)] });
    return true;
  }

  private async sendChunk(
    spec: MigrationSpec,
    parts: readonly ChunkPart[],
    slots: readonly Slot[],
    {
      before = [],
      after = [],
    }: Readonly<Partial<Record<'before' | 'after', readonly MigrationStep[]>>>,
  ): Promise<void> {
    const bytes = bytesOfParts(parts);
    const { id } = this.options;
    const chunk: MigrationStep = { kind: 'chunk', id, peer: this.sourceId, parts };
    const steps = parts.length === 0 ? [] : [chunk];
    await this.proposeAtTarget(spec, [...before, ...steps, ...after], slots);
    this.bytes += bytes;
    this.records += parts.reduce((sum, { records }) => sum + records.length, 0);
    // Frozen slots are not held up by it: they are few, and somebody waits.
    if (!this.freezes.isRunning) await this.waitForThrottle(bytes);
  }

  /** What is ordered meanwhile counts at once. Time spent here is no silence. */
  private async waitForThrottle(bytes: number): Promise<void> {
    const { clock } = this.options;
    const sinceMs = clock.monotonicMs();
    this.throttle.add(bytes);
    for (let spec = this.spec(); spec?.goal === 'go'; spec = this.spec()) {
      const ms = this.throttle.waitMs(spec.bytesPerSecond);
      if (ms === 0) break;
      await this.sleep(ms);
    }
    const waitedMs = clock.monotonicMs() - sinceMs;
    this.lastProgressMs += waitedMs;
    this.clientBackoff.addIdleTime(waitedMs);
  }

  // ---- freeze and handover

  private async freeze(spec: MigrationSpec, slots: readonly Slot[]): Promise<boolean> {
    // Without an answer, the slots count as frozen from here on.
    this.freezes.restart();
    await this.proposeAtSource(spec, 'freeze', bareTerms(slots));
    this.freezes.restart();
    return true;
  }

  private async handOver(spec: MigrationSpec, slots: readonly Slot[]): Promise<boolean> {
    const { shard } = this.options;
    this.freezes.startIfIdle();
    if (await this.thawIfOverdue(spec.freezeMsMax)) return false;
    // Somebody else froze them: how far is the target?
    if (!this.target.hasReportsFor(slots)) return this.beginImport(spec, slots);
    if (!slots.every((slot) => this.isSealedAtTarget(slot))) {
      const parts = await this.copy.nextParts(slots);
      const seal = this.buildStep(
        'seal',
        slots.map((slot): SlotTerms => {
          const { change, migration } = shard.slotState(slot);
          return { ...noTerms, slot, change, logTimeMs: migration?.logTimeMs ?? 0 };
        }),
      );
      await this.sendChunk(spec, parts, slots, { after: [seal] });
      const wrong = this.target.findPermanentRejection(slots);
      if (wrong === undefined) return true;
      // The metadata group may be slow to take it: the migration does not wait for that.
      await this.thawIfOverdue(0);
      if (spec.canFail) await this.fail(wrong);
      return false;
    }
    const terms = slots.map((slot): SlotTerms => {
      const { change, keys, sum, migration } =
        this.target.getSlotState(slot) ?? shard.slotState(slot);
      return { ...noTerms, slot, change, keys, sum, logTimeMs: migration?.logTimeMs ?? 0 };
    });
    const { differing = [] } = await this.proposeAtSource(spec, 'handover', terms);
    if (differing.length > 0) await this.reportCopyMismatch(spec, differing);
    return true;
  }

  /** It has all that the source had when it froze, and knows of this very freeze. */
  private isSealedAtTarget(slot: Slot): boolean {
    const report = this.target.getSlotState(slot);
    const { change, migration } = this.options.shard.slotState(slot);
    return (
      report?.ownership === SlotOwnership.ready &&
      report.change === change &&
      report.migration?.logTimeMs === migration?.logTimeMs
    );
  }

  private async reportCopyMismatch(spec: MigrationSpec, slots: readonly Slot[]): Promise<void> {
    const { log, id } = this.options;
    const reason = `the copy of slots ${slots.join(', ')} differs from the original: a bug, please report it`;
    log('error', { migration: id, slots }, reason);
    if (spec.canFail) await this.fail(reason);
  }

  /** After a longer freeze the source serves the slots again, and the copy continues (D32). */
  private async thawIfOverdue(freezeMsMax: number): Promise<boolean> {
    const { shard, id, log } = this.options;
    const frozen = this.slotsIn(SlotOwnership.frozen);
    const ms = this.freezes.elapsedMs;
    if (frozen.length === 0 || ms <= freezeMsMax) return false;
    log(
      'warn',
      { migration: id, slots: frozen.length, ms },
      'a freeze took too long: the source serves the slot again',
    );
    const peer = shard.slotState(frozen[0] ?? (0 as Slot)).migration?.peer ?? 0;
    await shard.step({ kind: 'thaw', id, peer, slots: bareTerms(frozen) });
    this.freezes.cancel();
    this.copy.resetRounds();
    return true;
  }

  // ---- after the handover

  /** Only the target can serve now: it is told so until it does; then the source lets go (rule D32). */
  private async activateAndCollect(spec: MigrationSpec, slots: readonly Slot[]): Promise<boolean> {
    const { shard, id, clock } = this.options;
    const states = slots.map((slot) => ({ slot, ...shard.slotState(slot) }));
    // Another node, which heard it of the target, told the map, which may be gone by now.
    if (states.every(({ slot, epoch }) => spec.getMapEpoch(slot) >= epoch)) {
      await this.proposeAtSource(spec, 'collect', bareTerms(slots));
      return true;
    }
    const terms = states.map(({ slot, change, epoch }): SlotTerms => ({
      ...noTerms,
      slot,
      change,
      epoch,
    }));
    await this.proposeAtTarget(spec, [this.buildStep('activate', terms)], slots);
    const notActive = states.find(({ slot, epoch }) => {
      const report = this.target.getSlotState(slot);
      return report === undefined || report.epoch < epoch;
    });
    if (notActive !== undefined) throw notActivatedError(notActive.slot);
    this.freezes.finish();
    const [keys, bytes] = [sumField(states, 'keys'), sumField(states, 'bytes')];
    const nowMs = Math.floor(clock.wallMs());
    const report = {
      id,
      slots: slotsToSpans(slots),
      keys,
      bytes,
      freezeMs: this.freezes.unreportedMs,
      nowMs,
    };
    if (spec.goal !== 'settle') await this.proposeMetaCommand({ kind: 'moveSlots', ...report });
    await this.proposeAtSource(spec, 'collect', bareTerms(slots));
    this.freezes.markReported();
    await this.yieldToClients();
    this.recordProgress();
    return true;
  }

  /** Pauses between two batches of slots: busy clients get as much time for themselves. */
  private async yieldToClients(): Promise<void> {
    const { clock, shard } = this.options;
    const untilMs = clock.monotonicMs() + this.clientBackoff.backoffMs(shard.operations);
    while (clock.monotonicMs() < untilMs && this.spec()?.goal === 'go')
      await this.sleep(untilMs - clock.monotonicMs());
  }

  // ---- the end of it before its time

  /** First the source, whose log decides; then what the target has of it goes (R73). */
  private async abort(spec: MigrationSpec): Promise<boolean> {
    const { shard, id, clock } = this.options;
    const here = [...iterateSlots(spec.slots)];
    const unfinished = here.filter((slot) => {
      const { ownership, ended } = shard.slotState(slot);
      return ended < id && ownership !== SlotOwnership.absent;
    });
    for (const some of splitIntoSteps(unfinished))
      await this.proposeAtSource(spec, 'endExport', bareTerms(some));
    this.freezes.cancel();
    // A handover that was under way in the log came first: it counts.
    if (this.slotsIn(SlotOwnership.handedOver).length > 0) return true;
    const leftAtSource = here.filter((slot) => {
      const { ownership, ended, migration } = shard.slotState(slot);
      return ended >= id && ownership === SlotOwnership.owned && migration?.id !== id;
    });
    for (const some of splitIntoSteps(leftAtSource))
      await this.proposeAtTarget(spec, [this.buildStep('endImport', bareTerms(some))], some);
    if (spec.goal === 'drop')
      await this.proposeMetaCommand({
        kind: 'endMigration',
        id,
        nowMs: Math.floor(clock.wallMs()),
      });
    return false;
  }

  /**
   * Every change to a slot on its way goes into the source's change index, and stays there until the slot
   * has left or the migration has ended: a pause that is forgotten would fill the disk.
   */
  private async failIfPausedTooLong(spec: MigrationSpec, slots: readonly Slot[]): Promise<void> {
    const changes = slots.reduce((sum, slot) => {
      const { change, migration } = this.options.shard.slotState(slot);
      return sum + change - (migration?.from ?? change);
    }, 0);
    if (!spec.canFail || changes <= spec.pausedChangesMax) return;
    await this.fail(
      `while paused, ${changes} changes were made to slots that are being copied, and the limit is ` +
        `${spec.pausedChangesMax}: start another migration for the slots that the source still has`,
    );
  }

  // ---- steps

  private buildStep(kind: SlotStepKind, slots: readonly SlotTerms[]): MigrationStep {
    return { kind, id: this.options.id, peer: this.sourceId, slots };
  }

  private proposeAtSource(
    { target: peer }: MigrationSpec,
    kind: SlotStepKind,
    slots: readonly SlotTerms[],
  ): ReturnType<SourceShard['step']> {
    return this.options.shard.step({ kind, id: this.options.id, peer, slots });
  }

  private async proposeAtTarget(
    { target, freezeMsMax }: MigrationSpec,
    steps: readonly MigrationStep[],
    slots: readonly Slot[],
  ): Promise<void> {
    // Once handed over no slot can be given back: then the limit says nothing of how long to wait.
    const isFrozen = this.freezes.isRunning && this.slotsIn(SlotOwnership.frozen).length > 0;
    const leftMs = isFrozen ? freezeMsMax - this.freezes.elapsedMs : targetTimeoutMs;
    const timeoutMs = Math.min(targetTimeoutMs, Math.max(1, leftMs));
    await this.target.step(target, steps, slots, timeoutMs);
  }

  private sleep(ms: number): Promise<void> {
    if (ms <= 0 || this.closed) return Promise.resolve();
    return new Promise((resolve) => {
      const cancel = this.options.clock.after(ms, () => {
        this.wake = () => undefined;
        resolve();
      });
      this.wake = () => {
        cancel();
        this.wake = () => undefined;
        resolve();
      };
    });
  }
}

function notActivatedError(slot: Slot): KvError {
  return retryableError(`the target has not activated slot ${slot} yet`);
}

function sumField(states: readonly SlotState[], what: 'keys' | 'bytes'): number {
  return states.reduce((sum, state) => sum + state[what], 0);
}

function* splitIntoSteps(slots: readonly Slot[]): Generator<readonly Slot[]> {
  for (let at = 0; at < slots.length; at += slotsPerEndStepMax)
    yield slots.slice(at, at + slotsPerEndStepMax);
}
