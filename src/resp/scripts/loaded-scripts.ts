/**
 * One node's replica of the scripts that SCRIPT LOAD has stored in the cluster: a last-writer-wins set,
 * whose only removal is SCRIPT FLUSH. Its times come from a hybrid logical clock.
 *
 * Invariant: a replica holds the newest scripts that were loaded after the latest flush that it knows
 * of, whatever the order in which it has learned of them. For example, a node that has
 * missed the flush at time 7 cannot bring back a script of time 5, but keeps one of time 8.
 */
import { MiB } from '../../runtime/bytes.js';
import { bisect } from '../../runtime/collections.js';

/** Beyond either limit, the scripts that were loaded first are evicted. */
export const loadedScriptsLimits = { bytes: 16 * MiB, count: 10_000 };

export interface LoadedScript {
  /** The SHA-1 hash of the source, in lower-case hexadecimal digits. */
  readonly hash: string;
  readonly source: Buffer;
  /** The time of the latest SCRIPT LOAD of this script. */
  readonly loadedAt: number;
}

export class LoadedScripts {
  /** The time of the latest flush, or 0. */
  flushedAt = 0;
  /** The highest time of any load or flush that this replica has seen, or 0. */
  latestTime = 0;
  private readonly scripts = new Map<string, LoadedScript>();
  /** The same scripts, in the order in which they are evicted. */
  private readonly oldestFirst: LoadedScript[] = [];
  private bytes = 0;
  private checksum = 0n;

  /** Two replicas have the same digest if they hold the same scripts with the same times. */
  get digest(): string {
    return this.checksum.toString(16);
  }

  /** Returns a time for a new load or flush, which is later than all that this replica has seen. */
  tick(wallMs: number): number {
    return (this.latestTime = Math.max(this.latestTime + 1, Math.floor(wallMs)));
  }

  observeTime(time: number): void {
    this.latestTime = Math.max(this.latestTime, time);
  }

  find(hash: string): LoadedScript | undefined {
    return this.scripts.get(hash);
  }

  list(): readonly LoadedScript[] {
    return [...this.oldestFirst];
  }

  /** Returns true if adding this script would evict no other. */
  hasRoomFor(hash: string, source: Buffer): boolean {
    const { bytes, count } = loadedScriptsLimits;
    return (
      this.scripts.has(hash) || (this.scripts.size < count && this.bytes + source.length <= bytes)
    );
  }

  add(script: LoadedScript): void {
    this.observeTime(script.loadedAt);
    const known = this.scripts.get(script.hash);
    if (script.loadedAt <= (known?.loadedAt ?? this.flushedAt)) return;
    if (known !== undefined) this.remove(this.countOlder(known), 1);
    this.scripts.set(script.hash, script);
    this.oldestFirst.splice(this.countOlder(script), 0, script);
    this.bytes += script.source.length;
    this.checksum ^= computeChecksum(script);
    while (this.bytes > loadedScriptsLimits.bytes || this.scripts.size > loadedScriptsLimits.count)
      this.remove(0, 1);
  }

  /** Removes the scripts that were loaded up to `time`. Returns false if that flush was already known. */
  flush(time: number): boolean {
    if (time <= this.flushedAt) return false;
    this.observeTime(time);
    this.flushedAt = time;
    this.remove(0, this.countOlder({ loadedAt: time + 1, hash: '' }));
    return true;
  }

  /** Finds a script's place by binary search. The hash breaks a tie, so that all replicas evict the same script. */
  private countOlder({ loadedAt, hash }: Omit<LoadedScript, 'source'>): number {
    return bisect(this.oldestFirst, (other) =>
      other.loadedAt === loadedAt ? other.hash < hash : other.loadedAt < loadedAt,
    );
  }

  private remove(index: number, count: number): void {
    for (const script of this.oldestFirst.splice(index, count)) {
      this.scripts.delete(script.hash);
      this.bytes -= script.source.length;
      this.checksum ^= computeChecksum(script);
    }
  }
}

function computeChecksum({ hash, loadedAt }: LoadedScript): bigint {
  return BigInt.asUintN(64, (BigInt(`0x${hash.slice(0, 16)}`) | 1n) * BigInt(loadedAt));
}
