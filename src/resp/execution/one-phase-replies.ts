/**
 * Builds the replies of a one-phase commit, from its results or from its receipt.
 *
 * A job's receipt holds its replies. The leader cannot know those of a one-phase commit before it is
 * applied, so it logs how to compute them, and `apply` appends the values of the counters:
 *
 *   prefix = marker u32, count u32, then each command: 0 u8 for OK, or 1 u8, index u32, offset f64
 */
import type { OperationOutcome } from '../../router/messages/outcomes.js';
import { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import { decodeCounterValues } from '../../shard/apply/sessions/receipts.js';
import { integer, ok, type Reply } from '../protocol/reply.js';
import type { OnePhasePath } from './choose-path.js';
import type { CounterSource } from './write-coalescing.js';

/** The receipt of a job begins with its number of replies, which is never this large. */
const marker = 0xff_ff_ff_ff;

export function buildOnePhaseReplies(
  { writes, starts }: OnePhasePath,
  results: readonly OperationOutcome[],
): readonly Reply[] {
  const getValue = (index: number): number | undefined => {
    const result = results[index];
    return result?.kind === 'increment' ? result.value : undefined;
  };
  return starts.map((n) => buildReply(writes.findCounter(n), getValue));
}

export function encodeReceiptPrefix({ writes, starts }: OnePhasePath): Uint8Array {
  const writer = new ByteWriter();
  writer.u32(marker);
  writer.u32(starts.length);
  for (const n of starts) {
    const counter = writes.findCounter(n);
    writer.bool(counter !== undefined);
    if (counter === undefined) continue;
    writer.u32(counter.index);
    writer.f64(counter.offset);
  }
  return writer.finish();
}

/** Returns undefined for the receipt of a job. */
export function decodeOnePhaseReceipt(bytes: Uint8Array): readonly Reply[] | undefined {
  const reader = new ByteReader(bytes);
  if (reader.u32() !== marker) return undefined;
  const counters = reader.list(() =>
    reader.bool() ? { index: reader.u32(), offset: reader.f64() } : undefined,
  );
  const values = decodeCounterValues(reader);
  return counters.map((counter) => buildReply(counter, (index) => values.get(index)));
}

function buildReply(
  counter: CounterSource | undefined,
  getValue: (index: number) => number | undefined,
): Reply {
  if (counter === undefined) return ok;
  const value = getValue(counter.index);
  if (value === undefined) throw new RangeError(`operation ${counter.index} is not an increment`);
  return integer(value + counter.offset);
}
