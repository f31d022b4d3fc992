/**
 * The replica consistency check: hashes the state whenever a hash request in the log is applied.
 *
 * Invariant: all replicas hash the state at the same index, so the hashes are comparable while
 * writes continue. For example, a request at index 70 makes every replica hash a scan that was
 * opened right after entry 70.
 *
 * Recent hashes are kept in memory only. A replica that restarted, or skipped the index with a
 * snapshot, has no hash for it.
 */
import type { LogIndex } from '../../raft/index.js';
import { hashScan } from '../../storage/index.js';
import { timeSlice } from '../runtime/time-slice.js';
import type { GroupContext } from './group-context.js';
import type { HashAt, ReplicaHash } from './group.js';

/** Limits concurrent hash computations, because each keeps a scan open. */
const concurrentHashesMax = 2;
const storedHashesMax = 16;
/**
 * A hash computation is abandoned if no client polls for its result for this long, because the
 * consistency check that wanted it has ended.
 */
export const hashPollTimeoutMs = 30_000;

/** A hash computation in progress. `ended` resolves when it is finished or abandoned. */
interface RunningHash {
  isAbandoned: boolean;
  hashedBytes: number;
  /** The monotonic time at which a client last asked for this hash. */
  polledAtMs: number;
  /** Resolves when the computation has finished or was abandoned. */
  readonly ended: Promise<void>;
}

export class StateHashes<R> {
  private readonly runningHashes = new Map<LogIndex, RunningHash>();
  private readonly completedHashes = new Map<LogIndex, ReplicaHash>();
  private readonly context: GroupContext<R>;
  private closed = false;

  constructor(context: GroupContext<R>) {
    this.context = context;
  }

  /**
   * Starts hashing the state at `index`. Must be called between two batches, right after `index`
   * was applied. Resolves when the scan is open, after which later batches may be applied.
   */
  async startHash(index: LogIndex): Promise<void> {
    if (this.closed) return;
    // Abandon the oldest computations to stay within the limit. Clients wait for the newest hash,
    // and the older requests may just be replays on a lagging replica.
    for (const old of [...this.runningHashes.values()].slice(0, 1 - concurrentHashesMax))
      old.isAbandoned = true;
    const { dependencies, machine, id } = this.context;
    const { keys, range } = machine;
    const { clock, engine, bulkRate } = dependencies;
    const pause = timeSlice(clock);
    const onProgress = async (bytes: number): Promise<void> => {
      running.hashedBytes += bytes;
      await bulkRate.wait(bytes);
      await pause();
      running.isAbandoned ||= clock.monotonicMs() - running.polledAtMs > hashPollTimeoutMs;
      if (running.isAbandoned) throw new HashAbandoned();
    };
    const opening = engine.openScan(range);
    const ended = opening
      .then((scan) => hashScan(scan, range, onProgress))
      .then(({ hash, pairs }) => {
        this.storeResult({ appliedIndex: index, hash, pairs, keys });
        dependencies.logLine('info', { group: id, index, hash, keys }, 'hashed its state');
      })
      .catch((error: unknown) => {
        if (!(error instanceof HashAbandoned)) throw error;
      })
      .finally(() => {
        this.runningHashes.delete(index);
      });
    const running: RunningHash = {
      isAbandoned: false,
      hashedBytes: 0,
      polledAtMs: clock.monotonicMs(),
      ended,
    };
    this.runningHashes.set(index, running);
    this.context.runInBackground(ended);
    // A failure to open the scan is reported through `ended`.
    await Promise.allSettled([opening]);
  }

  /** Hashes the state after the apply batch in flight. */
  async hashNow(): Promise<ReplicaHash> {
    const { context } = this;
    const { engine, clock, bulkRate } = context.dependencies;
    const { range } = context.machine;
    const { scan, ...position } = await context.runBetweenBatches(async () => ({
      appliedIndex: context.appliedIndex,
      keys: context.machine.keys,
      scan: await engine.openScan(range),
    }));
    const pause = timeSlice(clock);
    const hash = await hashScan(scan, range, (bytes) => bulkRate.wait(bytes).then(pause));
    return { ...position, ...hash };
  }

  getHashAt(index: LogIndex): HashAt {
    const hash = this.completedHashes.get(index);
    if (hash !== undefined) return { kind: 'hash', hash };
    const { appliedIndex, dependencies } = this.context;
    const running = this.runningHashes.get(index);
    if (running?.isAbandoned === false) {
      running.polledAtMs = dependencies.clock.monotonicMs();
      return { kind: 'pending', appliedIndex: index, hashedBytes: running.hashedBytes };
    }
    return appliedIndex < index
      ? { kind: 'pending', appliedIndex, hashedBytes: 0 }
      : { kind: 'missing' };
  }

  /** Abandons all running computations and prevents new ones. */
  close(): void {
    this.closed = true;
    for (const running of this.runningHashes.values()) running.isAbandoned = true;
  }

  /** Resolves when all computations have closed their scans. */
  async idle(): Promise<void> {
    await Promise.allSettled([...this.runningHashes.values()].map(({ ended }) => ended));
  }

  private storeResult(hash: ReplicaHash): void {
    this.completedHashes.set(hash.appliedIndex, hash);
    const [oldest] = this.completedHashes.keys();
    if (this.completedHashes.size > storedHashesMax && oldest !== undefined)
      this.completedHashes.delete(oldest);
  }
}

class HashAbandoned extends Error {
  override readonly name = 'GivenUp';
}
