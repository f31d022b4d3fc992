/**
 * A write-back buffer for receipts. In a slot, each new pair of session and slot costs a record, an
 * expiry entry and two later deletes. Here a session has one record for the whole shard, which its next
 * job overwrites. For example, 50 sessions that write 100,000 random keys keep 50 records, and the
 * engine's write buffer merges most of their versions.
 *
 * No receipt that is still needed is overwritten, because a node reuses a session only once it has
 * the reply of its last job (job-sessions.ts).
 *
 * Invariant: before a slot's records can leave it, in a migration or a pin, its buffered receipts are
 * written back to it. The buffer depends only on the commands, so all replicas store the same bytes.
 *
 *   key    = `receipt/`, the session id in hexadecimal
 *   record = version u8, slot u16, sequence u64, not after u64, result (length u32, bytes)
 */
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { asBuffer, ByteReader, ByteWriter, copyBytes, toMapKey } from '../../../runtime/bytes.js';
import { toSlotOrPin, type Slot } from '../../../slots/slot.js';
import { readMachineRecords } from '../codecs/machine-records.js';
import { bufferedReceiptsMax, receiptBufferBytesMax } from '../fixed-limits.js';

const formatVersion = 1;
const keyPrefix = 'receipt/';
/** The encoded size of the fields that precede the result. */
const headerBytes = 23;

/** The result of a session's job, with the place and the time for which it is kept. */
export interface KeptReceipt {
  readonly sessionId: Uint8Array;
  readonly slot: Slot;
  readonly sequence: number;
  /** Once log time passes this, the receipt is dropped. */
  readonly notAfterMs: number;
  readonly result: Uint8Array;
}

interface BufferedReceipt extends KeptReceipt {
  readonly engineKey: Uint8Array;
}

/**
 * The buffered receipts of one replica. Apply changes them in memory before it has written its engine
 * batch. A reader may so find a receipt early, but only that of a committed job.
 */
export class ReceiptBuffer {
  private receipts = new Map<string, BufferedReceipt>();
  private resultBytes = 0;
  /** No receipt has a lower `notAfterMs`. */
  private earliestNotAfterMs = Infinity;
  private readonly prefix: Uint8Array;

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
  }

  async load(engine: Engine, nextTick: () => Promise<void>): Promise<void> {
    this.receipts = new Map();
    this.resultBytes = 0;
    const start = stateMachineKey(this.prefix, keyPrefix);
    await readMachineRecords(engine, start, nextTick, (id, stored) => {
      this.set(decodeBufferedReceipt(Buffer.from(id, 'hex'), stored), undefined);
    });
  }

  find(sessionId: Uint8Array): KeptReceipt | undefined {
    return this.receipts.get(toMapKey(sessionId));
  }

  list(): Iterable<KeptReceipt> {
    return this.receipts.values();
  }

  /** Replaces the receipt of a session. Returns false if the buffer is full, or has a later one. */
  tryAdd(receipt: KeptReceipt, batch: EngineBatch): boolean {
    const old = this.receipts.get(toMapKey(receipt.sessionId));
    if (old === undefined && this.receipts.size === bufferedReceiptsMax) return false;
    // A round may reply before its finish is applied, so the session's next job can overtake it.
    if (old !== undefined && old.sequence > receipt.sequence) return false;
    const addedBytes = receipt.result.length - (old?.result.length ?? 0);
    if (this.resultBytes + addedBytes > receiptBufferBytesMax) return false;
    batch.put(this.set(receipt, old).engineKey, encodeBufferedReceipt(receipt));
    return true;
  }

  remove(sessionId: Uint8Array, batch: EngineBatch): void {
    const name = toMapKey(sessionId);
    const old = this.receipts.get(name);
    if (old === undefined) return;
    this.receipts.delete(name);
    this.resultBytes -= old.result.length;
    batch.delete(old.engineKey);
  }

  dropExpired(logTimeMs: number, batch: EngineBatch): void {
    if (this.earliestNotAfterMs >= logTimeMs) return;
    this.earliestNotAfterMs = Infinity;
    for (const { sessionId, notAfterMs } of this.receipts.values()) {
      if (notAfterMs < logTimeMs) this.remove(sessionId, batch);
      else this.earliestNotAfterMs = Math.min(this.earliestNotAfterMs, notAfterMs);
    }
  }

  /** Keeps a copy of the receipt, whose bytes would otherwise keep a whole log entry alive. */
  private set(
    { sessionId, slot, sequence, notAfterMs, result }: KeptReceipt,
    old: BufferedReceipt | undefined,
  ): BufferedReceipt {
    const receipt = {
      sessionId: old?.sessionId ?? copyBytes(sessionId),
      engineKey: old?.engineKey ?? copyBytes(this.encodeKey(sessionId)),
      slot,
      sequence,
      notAfterMs,
      result: copyBytes(result),
    };
    this.receipts.set(toMapKey(sessionId), receipt);
    this.resultBytes += result.length - (old?.result.length ?? 0);
    this.earliestNotAfterMs = Math.min(this.earliestNotAfterMs, notAfterMs);
    return receipt;
  }

  private encodeKey(sessionId: Uint8Array): Uint8Array {
    return stateMachineKey(this.prefix, keyPrefix + asBuffer(sessionId).toString('hex'));
  }
}

export function encodeBufferedReceipt(receipt: KeptReceipt): Uint8Array {
  const writer = new ByteWriter(headerBytes + receipt.result.length);
  writer.u8(formatVersion);
  writer.u16(receipt.slot);
  writer.u64(receipt.sequence);
  writer.u64(receipt.notAfterMs);
  writer.lengthPrefixed(receipt.result);
  return writer.finish();
}

function decodeBufferedReceipt(sessionId: Uint8Array, stored: Uint8Array): KeptReceipt {
  const reader = new ByteReader(stored);
  const found = reader.u8();
  if (found !== formatVersion)
    throw new RangeError(
      `buffered receipt of version ${found}, this program knows ${formatVersion}: use a newer program`,
    );
  return {
    sessionId,
    slot: toSlotOrPin(reader.u16()),
    sequence: reader.u64(),
    notAfterMs: reader.u64(),
    result: reader.lengthPrefixed(),
  };
}
