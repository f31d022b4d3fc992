/**
 * Pipelines the scan of a migration. Several packed chunks travel in one request, so they cannot
 * overtake each other, and the target replicates one while it stores another. Meanwhile, the source
 * reads the chunks of the next request.
 *
 * The size of a request is a congestion window: it doubles while the target answers quickly, and
 * shrinks when it does not. Client writes at the target wait behind at most one request.
 */
import { KiB, MiB } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import type { MigrationStep } from '../../shard/migration/migration-step.js';
import type { ScanPosition } from '../../shard/export/packed-export.js';
import type { Chunks, SourceShard } from './spec.js';

const chunkBytesMax = MiB;
/** The target's leader validates each record on its event loop, which limits their number. */
const chunkRecordsMax = 4096;
/** The congestion window, which is the size of one request, starts here and never shrinks below this. */
export const windowBytesMin = 256 * KiB;
/** Quick requests double the window up to this size. */
export const windowBytesMax = 4 * MiB;
/** The window doubles after a request that took less than this, and halves after twice as long. */
export const quickRequestMs = 100;
/** A request holds at most the bytes that the rate limit allows in this time. */
const burstSeconds = 1 / 8;

export interface PackedScanOptions {
  /** The id of the migration. */
  readonly id: number;
  readonly shard: Pick<SourceShard, 'id' | 'exports'>;
  readonly clock: Clock;
}

/** The chunks of one request, with the unfinished scans before and after them. */
interface ScanWindow extends Chunks {
  readonly from: readonly ScanPosition[];
  readonly rest: readonly ScanPosition[];
}

export class PackedScan {
  private readonly options: PackedScanOptions;
  private windowBytes = windowBytesMin;
  private readAhead: ScanWindow | undefined;

  constructor(options: PackedScanOptions) {
    this.options = options;
  }

  /** Returns the chunks that continue the scans at `from`, which the target has reported. */
  async read(from: readonly ScanPosition[], bytesPerSecond: number): Promise<Chunks> {
    const { readAhead } = this;
    this.readAhead = undefined;
    // The target may be elsewhere than expected, for example after a request of an earlier leader.
    const window =
      readAhead !== undefined && isSamePositions(readAhead.from, from)
        ? readAhead
        : await this.readWindow(from, bytesPerSecond);
    const whileSending = async (request: Promise<void>): Promise<void> => {
      const [next] = await Promise.all([
        this.readWindow(window.rest, bytesPerSecond),
        this.adjustWindow(request),
      ]);
      this.readAhead = next;
    };
    return { ...window, whileSending };
  }

  private async adjustWindow(request: Promise<void>): Promise<void> {
    const { clock } = this.options;
    const sinceMs = clock.monotonicMs();
    try {
      await request;
    } catch (error) {
      this.windowBytes = windowBytesMin;
      throw error;
    }
    const ms = clock.monotonicMs() - sinceMs;
    if (ms < quickRequestMs) this.windowBytes = Math.min(windowBytesMax, 2 * this.windowBytes);
    if (ms > 2 * quickRequestMs) this.windowBytes = Math.max(windowBytesMin, this.windowBytes / 2);
  }

  private readWindow(from: readonly ScanPosition[], bytesPerSecond: number): Promise<ScanWindow> {
    return readScanWindow(this.options, from, this.windowBytes, bytesPerSecond);
  }
}

/** Reads the chunks of one request, which has about `wantedBytes` unless the rate limit is low. */
export async function readScanWindow(
  { id, shard }: PackedScanOptions,
  from: readonly ScanPosition[],
  wantedBytes: number,
  bytesPerSecond: number,
): Promise<ScanWindow> {
  const burstBytes = Math.max(windowBytesMin, Math.floor(bytesPerSecond * burstSeconds));
  const windowBytes = Math.min(wantedBytes, burstBytes);
  const bytesMax = Math.min(chunkBytesMax, windowBytes);
  const limits = { bytesMax, lengthMax: Math.ceil((chunkRecordsMax * bytesMax) / chunkBytesMax) };
  const steps: MigrationStep[] = [];
  let [rest, bytes, recordCount] = [from, 0, 0];
  // A chunk with an oversized record takes the room of several.
  for (let room = windowBytes; room >= bytesMax && rest.length > 0;) {
    const chunk = await shard.exports.readPackedChunk(rest, limits);
    const { parts, records } = chunk;
    steps.push({ kind: 'packedChunk', id, peer: shard.id, parts, records });
    const unfinished = parts.flatMap(({ slot, next, end }) => (end ? [] : { slot, cursor: next }));
    rest = [...unfinished, ...rest.slice(parts.length)];
    bytes += chunk.bytes;
    recordCount += chunk.recordCount;
    room -= Math.max(bytesMax, records.length);
  }
  return { from, rest, steps, bytes, records: recordCount };
}

function isSamePositions(a: readonly ScanPosition[], b: readonly ScanPosition[]): boolean {
  return (
    a.length === b.length &&
    a.every(({ slot, cursor }, n) => {
      const other = b[n];
      return other?.slot === slot && Buffer.compare(other.cursor, cursor) === 0;
    })
  );
}
