/**
 * Applies `recount`, by which an operator accepts the records of damaged slots as they are. Each replica
 * derives the totals and the indexes from its own records, so an intact one keeps them. For example, a
 * slot whose value has changed silently gets the checksum of the changed value.
 *
 * Invariant: the command deletes only records that cannot be decoded, and no ownership depends on
 * it. It is a batch of its own, and writes ahead of that batch, in steps that a replay can repeat.
 */
import {
  decodeSlotKey,
  instanceRange,
  KeyKind,
  kindRange,
  slotKey,
  type Engine,
  type EngineBatch,
  type Pair,
} from '../../../../storage/index.js';
import { KiB, noBytes } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import type { Slot } from '../../../slots/slot.js';
import { SlotOwnership } from '../../migration/slot-state.js';
import { deriveScoreKey } from '../../values/element-codec.js';
import {
  addChecksum,
  computeRecordChecksum,
  subtractChecksum,
} from '../codecs/content-checksum.js';
import { addToTotals, isCounted } from '../codecs/slot-totals.js';
import { decodeValue } from '../codecs/value-codec.js';
import { decodeExpiryKey, encodeExpiryKey, listValueExpiries } from '../state/expiry-index.js';
import type { WorkingState } from '../state/working-state.js';

interface RecountContext {
  readonly engine: Engine;
  readonly state: WorkingState;
  readonly pause: Pause;
}

interface Sums {
  keys: number;
  checksum: number;
  bytes: number;
  /** The checksum of the score entries that the elements need, less that of the stored ones. */
  scoreBalance: number;
}

const pageBytesMax = 256 * KiB;

export async function applyRecount(context: RecountContext, slot: Slot): Promise<void> {
  const { engine, state } = context;
  const slotInstance = state.getSlotInstance(slot);
  const sums: Sums = { keys: 0, checksum: 0, bytes: 0, scoreBalance: 0 };
  await visitRecords(context, instanceRange(state.prefix, slotInstance), (pair, batch) => {
    try {
      addRecord({ state, slot, sums }, pair, batch);
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      batch.delete(pair.key);
    }
  });
  if (sums.scoreBalance !== 0) {
    await engine.clear(kindRange(state.prefix, slotInstance, KeyKind.score));
    const elements = kindRange(state.prefix, slotInstance, KeyKind.element);
    await visitRecords(context, elements, ({ key, value }, batch) => {
      const score = deriveScoreKey(decodeSlotKey(key).userKey, value);
      if (score !== undefined)
        batch.put(slotKey(state.prefix, slotInstance, KeyKind.score, score), noBytes);
    });
  }
  const slotState = state.getMutableSlotState(slot);
  const { keys, checksum, bytes } = sums;
  state.keys = Math.max(0, state.keys + keys - slotState.keys);
  Object.assign(slotState, { keys, checksum, bytes });
  state.repairedSlots.push(slot);
  state.sessionChecksums.forget(slot);
  state.keyJournalBatch?.markReplaced(slot);
  // A new change number makes the next restore point copy the slot. A round or a migration owns the next ones.
  if (slotState.ownership === SlotOwnership.owned && !state.locks.has(slot)) state.nextChange(slot);
}

/** Counts a record, and restores its index entries. Throws RangeError, before any effect, if it is malformed. */
function addRecord(
  { state, slot, sums }: { readonly state: WorkingState; readonly slot: Slot; readonly sums: Sums },
  { key, value }: Pair,
  batch: EngineBatch,
): void {
  const record = decodeSlotKey(key);
  const { kind, userKey } = record;
  const score = kind === KeyKind.element ? deriveScoreKey(userKey, value) : undefined;
  const expiries = kind === KeyKind.value ? listValueExpiries(userKey, decodeValue(value)) : [];
  if (kind === KeyKind.expiry) decodeExpiryKey(key);
  if (score !== undefined)
    sums.scoreBalance = addChecksum(sums.scoreBalance, computeRecordChecksum(0, score, noBytes));
  if (kind === KeyKind.score)
    sums.scoreBalance = subtractChecksum(
      sums.scoreBalance,
      computeRecordChecksum(0, userKey, noBytes),
    );
  addToTotals(sums, record, value);
  if (isCounted(kind)) sums.bytes += userKey.length + value.length;
  if (kind === KeyKind.value) state.keyIndex.addEntry(batch, record, userKey);
  for (const due of expiries) {
    batch.put(encodeExpiryKey(state.prefix, record, { slot, ...due }), noBytes);
    state.getMutableSlotState(slot).expiring = true;
    state.dueTimes.add(slot, due);
  }
}

async function visitRecords(
  { engine, pause }: RecountContext,
  range: ReturnType<typeof instanceRange>,
  visit: (pair: Pair, batch: EngineBatch) => void,
): Promise<void> {
  const pages = engine.iterate({ ...range, pageBytesMax });
  try {
    for (let page = await pages.next(); page.length > 0; page = await pages.next()) {
      const batch = engine.batch();
      for (const pair of page) visit(pair, batch);
      await engine.write(batch, { sync: false });
      await pause();
    }
  } finally {
    await pages.close();
  }
}
