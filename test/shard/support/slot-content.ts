/** Counts the content of a replica's engine, to compare it with the replica's own counts. */
import { expect } from 'chai';
import { sessionSweepPeriodMs } from '../../../src/shard/apply/state/next-expiry-times.js';
import {
  decodeSlotKey,
  KeyKind,
  stateMachineKey,
  type Pair,
  type SlotKeyParts,
} from '../../../storage/index.js';
import type { Slot } from '../../../src/slots/slot.js';
import {
  addChecksum,
  computeRecordChecksum,
} from '../../../src/shard/apply/codecs/content-checksum.js';
import {
  isServing,
  SlotOwnership,
  type SlotState,
} from '../../../src/shard/migration/slot-state.js';
import {
  getCollectionId,
  decodeSessionRecord,
  decodeValue,
} from '../../../src/shard/apply/codecs/value-codec.js';
import {
  collectionIdBytes,
  decodeElement,
  deriveScoreKey,
} from '../../../src/shard/values/element-codec.js';
import { text } from './command-texts.js';
import type { Model, ModelElement } from './model.js';
import type { Replica } from './replica.js';
import { readAllPairs } from '../../support/engine-pairs.js';

export interface SlotContent {
  readonly values: ReadonlyMap<string, ContentValue>;
  readonly sessions: ReadonlyMap<string, { lastNotAfterMs: number; sequences: readonly number[] }>;
  readonly elements: ReadonlyMap<string, ModelElement>;
  /** Ids of deleted collections whose elements are not yet garbage-collected. */
  readonly garbage: ReadonlySet<string>;
  /** The score index, for comparison with the entries that the elements require. */
  readonly scores: readonly string[];
  readonly wantedScores: readonly string[];
  readonly keys: number;
  readonly bytes: number;
  readonly checksum: number;
  /** The slot's obsolete keys: those of other instances, change indexes and tombstones. */
  readonly dead: readonly SlotKeyParts[];
}

export interface ContentValue {
  readonly value: string;
  readonly revision: number;
  readonly expiresAtMs: number;
  readonly type?: string;
  /** The collection id. Set only if the collection has one record per element. */
  readonly birth?: string;
}

/** Finds the kind of the additional records that a migrating slot has. */
function controlKind({ ownership }: SlotState): number | undefined {
  switch (ownership) {
    case SlotOwnership.exporting:
    case SlotOwnership.frozen:
    case SlotOwnership.handedOver:
      return KeyKind.change;
    case SlotOwnership.importing:
    case SlotOwnership.ready:
      return KeyKind.tombstone;
    default:
      return undefined;
  }
}

function isAlive({ instance, kind, userKey }: SlotKeyParts, state: SlotState): boolean {
  if (state.ownership === SlotOwnership.absent || instance !== state.instance) return false;
  if (kind === KeyKind.change && userKey.subarray(0, 8).at(-1) !== state.migration?.id)
    return false;
  return kind <= KeyKind.garbage || kind === controlKind(state);
}

/** Returns all engine key-value pairs of all slots, instances and kinds. */
export async function slotPairs(replica: Replica): Promise<readonly Pair[]> {
  const { engine, prefix, machine } = replica;
  const end = stateMachineKey(prefix, '').subarray(0, prefix.byteLength + 2);
  return readAllPairs(engine, { start: machine.range.start, end });
}

/**
 * Reads the content of a slot's current instance. Pass `pairs` to reuse one read for several slots.
 */
export async function contentOf(
  replica: Replica,
  slot: Slot,
  pairs?: readonly Pair[],
): Promise<SlotContent> {
  const state = replica.machine.slotState(slot);
  const content = new Content();
  for (const { key, value: stored } of pairs ?? (await slotPairs(replica))) {
    const parts = decodeSlotKey(key);
    if (parts.slot !== slot) continue;
    if (!isAlive(parts, state)) content.dead.push(parts);
    if (parts.instance === state.instance) content.add(parts, stored);
  }
  return content;
}

class Content implements SlotContent {
  readonly values = new Map<string, ContentValue>();
  readonly sessions = new Map<string, { lastNotAfterMs: number; sequences: readonly number[] }>();
  readonly elements = new Map<string, ModelElement>();
  readonly garbage = new Set<string>();
  readonly scores: string[] = [];
  readonly wantedScores: string[] = [];
  readonly dead: SlotKeyParts[] = [];
  bytes = 0;
  checksum = 0;

  get keys(): number {
    return this.values.size;
  }

  add({ kind, userKey }: SlotKeyParts, stored: Uint8Array): void {
    const name = text(userKey);
    if (kind === KeyKind.score) this.scores.push(name);
    if (kind === KeyKind.value) this.values.set(name, shownValue(stored));
    else if (kind === KeyKind.session) {
      const { lastNotAfterMs, entries } = decodeSessionRecord(stored);
      const sequences = entries.map(({ sequence }) => sequence).sort((a, b) => a - b);
      this.sessions.set(name, { lastNotAfterMs, sequences });
    } else if (kind === KeyKind.garbage) this.garbage.add(name);
    else if (kind === KeyKind.element) {
      const { type, change, content } = decodeElement(stored);
      this.elements.set(name, { type, change, content: text(content) });
      const score = deriveScoreKey(userKey, stored);
      if (score !== undefined) this.wantedScores.push(text(score));
    } else return;
    this.bytes += userKey.byteLength + stored.byteLength;
    this.checksum = addChecksum(this.checksum, computeRecordChecksum(kind, userKey, stored));
  }
}

function shownValue(stored: Uint8Array): ContentValue {
  const found = decodeValue(stored);
  const { type, revision, expiresAtMs, bytes: value } = found;
  const birth = getCollectionId(found);
  return {
    value: text(value),
    revision,
    expiresAtMs,
    ...(type === undefined ? {} : { type }),
    ...(birth === undefined ? {} : { birth: text(birth) }),
  };
}

export function expectCounted(replica: Replica, slot: Slot, content: SlotContent): void {
  const { keys, bytes, checksum } = replica.machine.slotState(slot);
  const counted = { keys: content.keys, bytes: content.bytes, checksum: content.checksum };
  expect({ keys, bytes, checksum }, `counts of slot ${slot}`).to.deep.equal(counted);
  const { expiringKeys } = replica.machine;
  const countWithout = (slots: readonly Slot[]): number =>
    [...expiringKeys.sumWithout([...expiringKeys.uncountedSlots, ...slots]).values()].reduce(
      (sum, each) => sum + each.keys,
      0,
    );
  if (!expiringKeys.uncountedSlots.has(slot))
    expect(countWithout([]) - countWithout([slot]), `keys with a TTL in slot ${slot}`).to.equal(
      [...content.values.values()].filter(({ expiresAtMs }) => expiresAtMs > 0).length,
    );
  expect(content.dead, `dead keys of slot ${slot}`).to.deep.equal([]);
  expect(content.scores, `score index of slot ${slot}`).to.have.members(content.wantedScores);
}

/** Checks that each element belongs to either a live collection or a garbage one, never both. */
export function expectNoOrphans({ values, elements, garbage }: SlotContent, slot: Slot): void {
  const living = new Set([...values.values()].flatMap(({ birth }) => birth ?? []));
  const orphans = [...elements.keys()].filter((key) => {
    const birth = key.slice(0, collectionIdBytes);
    return living.has(birth) === garbage.has(birth);
  });
  expect(orphans, `elements without a collection in slot ${slot}`).to.deep.equal([]);
}

/** Compares values, revisions, expiry times and sessions with the model, including expired ones. */
export function expectContent(model: Model, slot: Slot, content: SlotContent): void {
  expect([...content.values].sort(), `values of slot ${slot}`).to.deep.equal(
    [...model.stored].sort(),
  );
  expect(content.elements, `elements of slot ${slot}`).to.deep.equal(model.elements);
  expect(content.garbage, `garbage of slot ${slot}`).to.deep.equal(model.garbage);
  expectNoOrphans(content, slot);
  const sessions = [...model.clients].map(([name, { lastNotAfterMs, finished }]) => [
    name.slice(name.indexOf('/') + 1),
    { lastNotAfterMs, sequences: [...finished.keys()].sort((a, b) => a - b) },
  ]);
  expect([...content.sessions].sort(), `sessions of slot ${slot}`).to.deep.equal(sessions.sort());
}

/** Checks that the expiry index has one entry per expiring value, and a timely one per session. */
export async function expectExactIndex(
  replica: Replica,
  slot: Slot,
  content: SlotContent,
): Promise<void> {
  const due = await replica.dueOf(slot);
  const { machine } = replica;
  const sweepAtMs = Math.min(
    ...due.map(({ kind, dueMs }) => dueMs + (kind === 'session' ? sessionSweepPeriodMs : 0)),
  );
  if (due.length > 0 && isServing(machine.slotState(slot)))
    expect(machine.dueTimes.listSlotsDueBy(sweepAtMs), 'slots to be looked at').to.include(slot);
  const found = due
    .filter(({ kind }) => kind === 'key')
    .map(({ key, dueMs, revision }) => `${text(key)} ${dueMs} ${revision}`);
  const wanted = [...content.values]
    .filter(([, { expiresAtMs }]) => expiresAtMs > 0)
    .map(([key, { expiresAtMs, revision }]) => `${key} ${expiresAtMs} ${revision}`);
  expect(found.sort(), `expiry index of slot ${slot}`).to.deep.equal(wanted.sort());
  for (const [client, { lastNotAfterMs }] of content.sessions) {
    const dues = due.filter(({ kind, key }) => kind === 'session' && text(key) === client);
    expect(Math.min(...dues.map(({ dueMs }) => dueMs)), 'a session that ends').to.be.at.most(
      lastNotAfterMs + 1,
    );
  }
}
