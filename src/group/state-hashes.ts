/**
 * Hashes of the state at indexes that the log names: every replica meets the same command at the same
 * index, so the hashes can be compared while writes go on. Kept for a while, to be asked for by index.
 *
 * Which indexes were hashed is no part of the state: a replica that was restarted, or came past the
 * index by a snapshot, has none to show.
 */
import type { LogIndex } from '../../raft/index.js';
import { hashReplica } from '../../storage/index.js';
import { timeSlice } from '../observe/time-slice.js';
import type { GroupContext } from './group-context.js';
import type { HashAt, ReplicaHash } from './group.js';

/** Each one that is being computed holds a view of the engine. */
const runningMax = 2;
const keptMax = 16;
/** A hash is given up when no client has asked for it for this long: its check was interrupted, or is long over. */
export const unpolledMsMax = 30_000;

/** `ended`: it is done, or a newer one was wanted more. */
interface RunningHash {
  isAbandoned: boolean;
  hashedBytes: number;
  polledAtMs: number;
  readonly ended: Promise<void>;
}

export class StateHashes<R> {
  private readonly running = new Map<LogIndex, RunningHash>();
  private readonly kept = new Map<LogIndex, ReplicaHash>();
  private readonly context: GroupContext<R>;
  private closed = false;

  constructor(context: GroupContext<R>) {
    this.context = context;
  }

  /**
   * To be called between two batches, with `index` just applied: the view is taken here and now, and
   * read in slices while other batches are applied.
   */
  startHash(index: LogIndex): void {
    if (this.closed) return;
    // The newest is what somebody waits for: a replica that catches up meets old ones on its way.
    for (const old of [...this.running.values()].slice(0, 1 - runningMax)) old.isAbandoned = true;
    const { dependencies, machine, id } = this.context;
    const { keys } = machine;
    const { clock } = dependencies;
    const pause = timeSlice(clock);
    const onProgress = async (hashedBytes: number): Promise<void> => {
      running.hashedBytes = hashedBytes;
      await pause();
      running.isAbandoned ||= clock.monotonicMs() - running.polledAtMs > unpolledMsMax;
      if (running.isAbandoned) throw new HashAbandoned();
    };
    const ended = hashReplica(dependencies.engine, machine.range, onProgress)
      .then(({ hash, pairs }) => {
        this.storeResult({ appliedIndex: index, hash, pairs, keys });
        dependencies.logLine('info', { group: id, index, hash, keys }, 'hashed its state');
      })
      .catch((error: unknown) => {
        if (!(error instanceof HashAbandoned)) throw error;
      })
      .finally(() => {
        this.running.delete(index);
      });
    const running: RunningHash = {
      isAbandoned: false,
      hashedBytes: 0,
      polledAtMs: clock.monotonicMs(),
      ended,
    };
    this.running.set(index, running);
    this.context.runInBackground(ended);
  }

  /** Hashes what is applied now. To be called between two batches. */
  async hashNow(): Promise<ReplicaHash> {
    const { appliedIndex, dependencies, machine } = this.context;
    const { keys, range } = machine;
    const hash = await hashReplica(dependencies.engine, range, timeSlice(dependencies.clock));
    return { appliedIndex, keys, ...hash };
  }

  getHashAt(index: LogIndex): HashAt {
    const hash = this.kept.get(index);
    if (hash !== undefined) return { kind: 'hash', hash };
    const { appliedIndex, dependencies } = this.context;
    const running = this.running.get(index);
    if (running?.isAbandoned === false) {
      running.polledAtMs = dependencies.clock.monotonicMs();
      return { kind: 'pending', appliedIndex: index, hashedBytes: running.hashedBytes };
    }
    return appliedIndex < index
      ? { kind: 'pending', appliedIndex, hashedBytes: 0 }
      : { kind: 'missing' };
  }

  /** What is being computed is given up, and nothing is begun any more. */
  close(): void {
    this.closed = true;
    for (const running of this.running.values()) running.isAbandoned = true;
  }

  /** Resolves when no view is open any more. */
  async idle(): Promise<void> {
    await Promise.allSettled([...this.running.values()].map(({ ended }) => ended));
  }

  private storeResult(hash: ReplicaHash): void {
    this.kept.set(hash.appliedIndex, hash);
    const [oldest] = this.kept.keys();
    if (this.kept.size > keptMax && oldest !== undefined) this.kept.delete(oldest);
  }
}

class HashAbandoned extends Error {
  override readonly name = 'GivenUp';
}
