/**
 * Simulated shards between which hash slots and pins migrate while keys are pinned and unpinned,
 * with a reference model of each key. After each logged command the invariants are checked: a key
 * is served in at most one place, with its latest value, its revisions increase, and no write is
 * applied twice.
 */
import { expect } from 'chai';
import { pinCoversKey, type PinRule } from '../../../src/slots/pins.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { iterateSlots, slotsToSpans } from '../../../src/slots/slot-spans.js';
import { listWriteKeys } from '../../../src/shard/apply/commands/write-slot.js';
import { isExpired } from '../../../src/shard/apply/state/stored-values.js';
import {
  encodeExpire,
  encodeFlushCommand,
  encodeBootstrap,
  encodeMigrationStep,
  encodePinCommand,
  encodeCommitsCommand,
  encodeWrites,
  type DueRecord,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type {
  CommandResult,
  OperationResult,
  CommitResult,
  Write,
  KeyOperation,
  WriteResult,
} from '../../../src/shard/apply/command.js';
import {
  encodeCommit,
  type Mutation,
  type OptimisticCommit,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import type { MigrationStep } from '../../../src/shard/migration/migration-step.js';
import type { PinStep } from '../../../src/shard/migration/pin-step.js';
import {
  isInPinTransfer,
  isMoving,
  isServing,
  SlotOwnership,
  type SlotState,
} from '../../../src/shard/migration/slot-state.js';
import { getCollectionId, decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import type { SimRandom } from '../../sim/random.js';
import { bytes, text } from './command-texts.js';
import { sweptFrom } from './expanded.js';
import { SimulatedShard } from './simulated-shard.js';
import {
  contentOf,
  expectCounted,
  expectExactIndex,
  expectNoOrphans,
  slotPairs,
} from './slot-content.js';

export const tags = ['{1}', '{2}'];
const names = ['a', 'ab', 'b', 'bb', 'c\u0000'];
export const keys = tags.flatMap((tag) => names.map((name) => tag + name));
export const homes: readonly Slot[] = tags.map((tag) => slotOf(bytes(tag)));
/** Keys of collections with one record per element. Simulated clients do not write them. */
export const collectionKeys = tags.flatMap((tag) => ['ac', 'bc', 'bd', 'd'].map((n) => tag + n));
/** Keys and prefixes that may be pinned. Some of them overlap. */
export const pinnable = [
  ['b', false],
  ['c\u0000', false],
  ['a', true],
  ['b', true],
  ['', true],
] as const;

export type Sent =
  | { readonly kind: 'writes'; readonly writes: readonly Write[] }
  | { readonly kind: 'run'; readonly run: OptimisticCommit }
  | { readonly kind: 'expire'; readonly due: readonly DueRecord[] }
  | { readonly kind: 'flush'; readonly slots: readonly Slot[] }
  | { readonly kind: 'step'; readonly step: MigrationStep }
  | { readonly kind: 'pin'; readonly step: PinStep };

/** The slot that a shard resolves a write to. */
interface WriteSlot {
  /**
   * The state of the keys' common slot or, if they have none, of the hash slot that rejects the
   * write.
   */
  readonly decider: SlotState;
  readonly isAcross: boolean;
}

interface Truth {
  value: string;
  revision: number;
  expiresAtMs: number;
}

const decides = ({ ownership }: SlotState): boolean =>
  ownership === SlotOwnership.owned ||
  ownership === SlotOwnership.exporting ||
  ownership === SlotOwnership.frozen ||
  ownership === SlotOwnership.filling ||
  ownership === SlotOwnership.draining;

export class PinWorld {
  readonly shards: readonly SimulatedShard[];
  readonly random: SimRandom;
  readonly trace: string[] = [];
  readonly lied = false;
  nowMs = 1000;
  /** All pins that any step has named. */
  readonly pins: PinRule[] = [];
  private readonly truths = new Map<string, Truth>();
  /** The contents of elements, including those of deleted collections. */
  private readonly elements = new Map<string, string>();
  /** The highest revision of each key so far, including deleted keys. */
  private readonly revisions = new Map<string, number>();
  /** Results of writes that were applied, by client and sequence. */
  private readonly applied = new Map<string, unknown>();
  private readonly note: (what: string) => void;
  private readonly skewMs: readonly number[];

  constructor(random: SimRandom, note: (what: string) => void) {
    this.random = random;
    this.note = note;
    this.shards = [1, 2, 3].map((id) => new SimulatedShard(id, 2, random.split(), note));
    this.skewMs = this.shards.map(() => random.integer(0, 400));
  }

  async found(): Promise<void> {
    for (const [n, shard] of this.shards.entries()) {
      const own = homes.filter((_, at) => at % this.shards.length === n);
      const spans = own.map((slot) => ({ first: slot, last: slot }));
      await shard.append(encodeBootstrap(spans, this.timeAt(shard)));
    }
  }

  shard(id: number): SimulatedShard {
    const shard = this.shards[id - 1];
    if (shard === undefined) throw new RangeError(`no shard ${id}`);
    return shard;
  }

  get slots(): readonly Slot[] {
    return [...homes, ...this.pins.map(({ slot }) => slot)];
  }

  serverOf(key: string): SimulatedShard | undefined {
    return this.shards.find((shard) => this.serves(shard, key));
  }

  serves(shard: SimulatedShard, key: string): boolean {
    const { machine } = shard.first;
    return isServing(machine.slotState(machine.findSlot(bytes(key))));
  }

  /** Returns a leader's clock time. A later leader's clock may be behind it. */
  private timeAt(shard: SimulatedShard): number {
    return this.nowMs + (this.skewMs[shard.id - 1] ?? 0) - this.random.integer(0, 20);
  }

  say(line: string): void {
    this.trace.push(line);
  }

  async arrive(shard: SimulatedShard, sent: Sent): Promise<CommandResult> {
    const logTimeMs = this.timeAt(shard);
    this.say(`${shard.id} <- ${describeSent(sent)}`);
    const before = this.slots.map((slot) => shard.state(slot));
    const places = sent.kind === 'writes' ? sent.writes.map((w) => placeOf(shard, w)) : [];
    const result = await shard.append(encoded(sent, logTimeMs));
    if (sent.kind === 'writes')
      for (const [n, write] of sent.writes.entries())
        this.judge(shard, write, result.results[n], places[n]);
    if (sent.kind === 'run') this.judgeRun(shard, sent.run, result.commitResults?.[0]);
    if (sent.kind === 'flush') await this.judgeFlush(shard, sent.slots, result);
    if (sent.kind === 'step' || sent.kind === 'pin') {
      expect(shard.first.mismatchedSlots, 'a copy differs').to.deep.equal([]);
      const isNews = this.slots.some(
        (slot, n) =>
          shard.state(slot).ownership !== before[n]?.ownership ||
          shard.state(slot).migration !== before[n]?.migration,
      );
      if (isNews) this.note(sent.step.kind);
    }
    await this.lookAt(shard);
    return result;
  }

  // ---- writes

  private judge(
    shard: SimulatedShard,
    { operation, session }: Write,
    result: WriteResult | undefined,
    place: WriteSlot | undefined,
  ): void {
    if (result === undefined || place === undefined)
      throw new TypeError('a write without a result');
    const { decider, isAcross } = place;
    const name = session && `${text(session.clientId)}/${session.sequence}`;
    const known = name === undefined ? undefined : this.applied.get(name);
    if (!isServing(decider)) {
      const refusal = isMoving(decider) ? 'moving' : 'wrongShard';
      expect(result).to.include({ kind: 'refused', refusal });
      this.note(refusal);
      return;
    }
    if (result.kind === 'refused') {
      this.note(result.refusal);
      const across = isAcross && known === undefined ? ['tooManySlots'] : [];
      expect(result.refusal).to.be.oneOf(['sessionExpired', 'sessionForgotten', ...across]);
      return;
    }
    const shown: unknown = JSON.parse(JSON.stringify(result));
    if (known !== undefined) {
      expect(shown, 'R76: a repetition is answered, not applied').to.deep.equal(known);
      this.note('repeated');
      return;
    }
    expect(isAcross, 'applied over the border of a pin').to.equal(false);
    if (name !== undefined) this.applied.set(name, shown);
    this.note(operation.kind);
    this.applyAll(shard, operation, result);
  }

  private applyAll(
    shard: SimulatedShard,
    operation: Write['operation'],
    result: Exclude<WriteResult, { kind: 'refused' }>,
  ): void {
    if (operation.kind !== 'transaction') {
      this.apply(shard, operation as KeyOperation, result as OperationResult);
      return;
    }
    if (result.kind !== 'transaction') throw new TypeError(result.kind);
    expect(result.results).to.have.length(operation.then.length);
    for (const [n, each] of operation.then.entries()) {
      const own = result.results[n];
      if (each.kind === 'get' || own === undefined) throw new TypeError('only writes here');
      this.apply(shard, each, own);
    }
  }

  private apply(shard: SimulatedShard, operation: KeyOperation, result: OperationResult): void {
    const key = text(operation.key);
    const { logTimeMs } = shard.first.machine;
    const old = this.visible(key, logTimeMs);
    if (operation.kind === 'delete') {
      expect(result, key).to.include({ kind: 'delete', existed: old !== undefined });
      if (old !== undefined) this.truths.delete(key);
      return;
    }
    if (result.kind !== 'put' && result.kind !== 'increment') throw new TypeError(result.kind);
    expect(result.revision, `revision of ${key}`).to.be.above(this.revisions.get(key) ?? 0);
    this.revisions.set(key, result.revision);
    const { ttlMs } = operation;
    const fresh = ttlMs === 0 ? 0 : logTimeMs + ttlMs;
    const isCount = operation.kind === 'increment';
    const value = isCount
      ? String(Number(old?.value ?? 0) + operation.delta)
      : text(operation.value);
    if (result.kind === 'increment') expect(String(result.value), key).to.equal(value);
    const expiresAtMs = isCount && old !== undefined ? old.expiresAtMs : fresh;
    this.truths.set(key, { value, revision: result.revision, expiresAtMs });
  }

  private judgeRun(
    shard: SimulatedShard,
    { readSet: read, writeSet: effects }: OptimisticCommit,
    result: CommitResult | undefined,
  ): void {
    this.note(`run ${result}`);
    if (result !== 'applied') return;
    const { machine } = shard.first;
    for (const { key, revision } of read) {
      const found = this.visible(text(key), machine.logTimeMs)?.revision ?? 0;
      expect(found, `revision of ${text(key)} that a run has read`).to.equal(revision);
    }
    const revision = machine.slotState(machine.findSlot(read[0]?.key ?? bytes(''))).change;
    for (const effect of effects) this.carryOut(effect, revision);
  }

  /** A flush deletes the keys of settled slots, and reports only hash slots without any key. */
  private async judgeFlush(
    shard: SimulatedShard,
    slots: readonly Slot[],
    { emptiedSlots = [] }: CommandResult,
  ): Promise<void> {
    for (const key of this.truths.keys()) {
      const slot = shard.first.machine.findSlot(bytes(key));
      const { ownership, pins } = shard.state(slot);
      const isSettled =
        ownership === SlotOwnership.owned &&
        !pins.some((pin) => isInPinTransfer(shard.state(pin.slot)));
      if (isSettled && slots.includes(slotOf(bytes(key)))) this.truths.delete(key);
    }
    const emptied = [...iterateSlots(emptiedSlots)];
    const left = [...this.truths.keys()].filter((key) => emptied.includes(slotOf(bytes(key))));
    expect(left, 'keys of emptied slots').to.deep.equal([]);
    this.note(emptied.length > 0 ? 'flush' : 'flush that empties nothing');
    await this.read(shard);
  }

  private carryOut(effect: Mutation, revision: number): void {
    const key = text(effect.key);
    const old = this.truths.get(key);
    if (effect.kind === 'put') this.elements.set(key, text(effect.content));
    else if (effect.kind === 'take') this.elements.delete(key);
    else if (effect.kind === 'remove') this.truths.delete(key);
    else {
      const value = effect.kind === 'store' ? text(effect.value) : (old?.value ?? '');
      expect(revision, `revision of ${key}`).to.be.above(this.revisions.get(key) ?? 0);
      this.revisions.set(key, revision);
      this.truths.set(key, { value, revision, expiresAtMs: effect.expiresAtMs });
    }
  }

  private visible(key: string, logTimeMs: number): Truth | undefined {
    const truth = this.truths.get(key);
    return truth === undefined || isExpired(truth, logTimeMs) ? undefined : truth;
  }

  // ---- invariants

  /** Checks what a reader sees of each key at the shard that serves it. */
  async read(shard: SimulatedShard): Promise<void> {
    const { machine, engine } = shard.first;
    for (const key of [...keys, ...collectionKeys]) {
      if (!this.serves(shard, key)) continue;
      const [stored] = await engine.getMany([
        machine.valueKey(machine.findSlot(bytes(key)), bytes(key)),
      ]);
      const value = stored && decodeValue(stored);
      const seen =
        value === undefined || isExpired(value, machine.logTimeMs)
          ? undefined
          : {
              value: text(value.bytes),
              revision: value.revision,
              expiresAtMs: value.expiresAtMs,
            };
      const wanted = this.visible(key, machine.logTimeMs);
      expect(seen, `${key} at shard ${shard.id}`).to.deep.equal(wanted && { ...wanted });
      const birth = seen && value && getCollectionId(value);
      if (birth !== undefined) await this.readElements(shard, key, text(birth));
    }
  }

  private async readElements(shard: SimulatedShard, key: string, birth: string): Promise<void> {
    const { elements } = await contentOf(shard.first, shard.first.machine.findSlot(bytes(key)));
    const seen = [...elements].map(([name, { content }]) => [name, content] as const);
    const ofKey = ([name]: readonly [string, string]): boolean => name.startsWith(birth);
    expect(seen.filter(ofKey), `elements of ${key} at shard ${shard.id}`).to.have.deep.members(
      [...this.elements].filter(ofKey),
    );
  }

  private async lookAt(shard: SimulatedShard): Promise<void> {
    const pairs = await slotPairs(shard.first);
    for (const slot of this.slots) {
      this.expectOneHolder(slot);
      const content = await contentOf(shard.first, slot, pairs);
      expectCounted(shard.first, slot, content);
      await expectExactIndex(shard.first, slot, content);
      const state = shard.state(slot);
      const isWhole = !state.pins.some((pin) => isInPinTransfer(shard.state(pin.slot)));
      if (isServing(state) && isWhole) expectNoOrphans(content, slot);
    }
    const sum = this.slots.reduce((total, slot) => total + shard.state(slot).keys, 0);
    expect(shard.first.machine.keys, 'keys of the shard').to.equal(sum);
    const size = this.slots.reduce((total, slot) => total + shard.state(slot).bytes, 0);
    expect(shard.first.machine.bytes, 'bytes of the shard').to.equal(size);
    for (const key of keys) {
      const servers = this.shards.filter((each) => this.serves(each, key));
      expect(servers.length, `shards that serve ${key}`).to.be.at.most(1);
    }
    if (this.random.chance(0.2)) await this.read(shard);
  }

  /**
   * Checks that a slot has at most one owner, and that a pin and its hash slot never both serve a
   * key.
   */
  private expectOneHolder(slot: Slot): void {
    const holders = this.shards.filter((shard) => decides(shard.state(slot)));
    expect(holders.length, `holders of slot ${slot}`).to.be.at.most(1);
    const [holder] = holders;
    if (holder === undefined) return;
    const state = holder.state(slot);
    const wanted = this.pins.find((pin) => pin.slot === slot);
    if (wanted === undefined) return;
    const home = slotOf(wanted.key);
    const knowing = this.shards.filter((shard) => decides(shard.state(home)));
    for (const shard of knowing)
      expect(
        shard.state(home).pins.some((pin) => pin.slot === slot),
        `hash slot ${home} at shard ${shard.id} names pin ${slot} (${state.ownership})`,
      ).to.equal(true);
  }

  /** Checks that every key is served with its last write. */
  async expectHealed(): Promise<void> {
    for (const key of keys) expect(this.serverOf(key), `${key} is served`).to.not.equal(undefined);
    for (const shard of this.shards) {
      await this.lookAt(shard);
      await this.read(shard);
      for (const slot of this.slots) await this.sweepAll(shard, slot);
      await shard.catchUpAll();
    }
    // Removed pins must leave no data: all live records belong to owned slots.
    for (const { slot } of this.pins) {
      const owners = this.shards.filter(
        (each) => each.state(slot).ownership === SlotOwnership.owned,
      );
      const home = slotOf(this.pins.find((pin) => pin.slot === slot)?.key ?? bytes(''));
      const isNamed = this.shards.some(
        (each) => isServing(each.state(home)) && each.state(home).pins.some((p) => p.slot === slot),
      );
      expect(owners.length, `owners of pin ${slot}`).to.equal(isNamed ? 1 : 0);
    }
  }

  /** Garbage-collects all elements of deleted collections. */
  private async sweepAll(shard: SimulatedShard, slot: Slot): Promise<void> {
    const isSwept = async (): Promise<boolean> =>
      !isServing(shard.state(slot)) || (await contentOf(shard.first, slot)).garbage.size === 0;
    for (let rest = 50; rest > 0 && !(await isSwept()); rest--)
      await this.arrive(shard, { kind: 'expire', due: await sweptFrom(shard.first, slot, 4) });
    expect(await isSwept(), `garbage of slot ${slot} is swept`).to.equal(true);
  }

  /** Returns the keys that a pin covers. */
  keysOf(pin: PinRule): readonly string[] {
    return keys.filter((key) => pinCoversKey(pin, bytes(key)));
  }
}

/** Resolves the slot of a write. All keys of a transaction share one hash slot. */
function placeOf(shard: SimulatedShard, { operation }: Write): WriteSlot {
  const { machine } = shard.first;
  const all = listWriteKeys(operation);
  const [slot, ...others] = all.map((key) => machine.findSlot(key));
  const [key] = all;
  if (slot === undefined || key === undefined) throw new TypeError('a write without keys');
  const isAcross = others.some((each) => each !== slot);
  return { decider: machine.slotState(isAcross ? slotOf(key) : slot), isAcross };
}

function encoded(sent: Sent, logTimeMs: number): Uint8Array {
  switch (sent.kind) {
    case 'writes':
      return encodeWrites(sent.writes, logTimeMs);
    case 'run':
      return encodeCommitsCommand([encodeCommit(sent.run)], logTimeMs);
    case 'expire':
      return encodeExpire(sent.due, logTimeMs);
    case 'flush':
      return encodeFlushCommand(slotsToSpans(sent.slots.toSorted((a, b) => a - b)), logTimeMs);
    case 'step':
      return encodeMigrationStep(sent.step, logTimeMs);
    case 'pin':
      return encodePinCommand(sent.step, logTimeMs);
  }
}

function describeSent(sent: Sent): string {
  const shown = (value: unknown): string =>
    JSON.stringify(value, (_, each: unknown) =>
      each instanceof Uint8Array || isBuffer(each) ? text(bytesOf(each)) : each,
    );
  if (sent.kind === 'writes') return `write ${shown(sent.writes)}`;
  if (sent.kind === 'run') return `run ${shown(sent.run)}`;
  if (sent.kind === 'expire') return `expire ${shown(sent.due)}`;
  if (sent.kind === 'flush') return `flush ${shown(sent.slots)}`;
  return shown(sent.step);
}

function isBuffer(value: unknown): value is { readonly data: readonly number[] } {
  return typeof value === 'object' && value !== null && 'data' in value;
}

function bytesOf(value: Uint8Array | { readonly data: readonly number[] }): Uint8Array {
  return value instanceof Uint8Array ? value : Buffer.from(value.data);
}
