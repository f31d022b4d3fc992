/**
 * Fences keep transactions away from some slots for longer than one call, on behalf of a flush, a
 * backup, a migration or a pin. They live in the leader's memory, and expire unless they are renewed.
 *
 * A new fence stops only heavy rounds, and awaits the running ones. That can take many seconds, in
 * which small requests go on. A flush then *closes* its fence, after which nothing moves data
 * between keys. Invariant: `release` returns true only if the fence has been in force without
 * interruption since `close`.
 */
import { overloadedError, type KvError } from '../../../runtime/errors.js';
import type { Group } from '../../../group/group.js';
import type { Cancel, Clock } from '../../../runtime/clock.js';
import type { Slot } from '../../../slots/slot.js';
import { notLeadingError } from '../../base/shard-errors.js';
import type { ReadGate } from '../../reads/read-gate.js';
import type { Exclusion, Reservations } from './reservations.js';

/** A fence ends after this time without a renewal, because its owner may have died. */
export const fenceIdleMsMax = 5000;
/** A closed fence ends after this time even if it is renewed, because requests wait for it. */
export const fenceClosedMsMax = 30_000;
/** `drain` answers after this time at the latest, so that its caller can renew its other fences. */
export const drainWaitMsMax = 1000;
export const fencesMax = 1024;

type Covers = (slot: Slot) => boolean;

interface Fence {
  readonly covers: Covers;
  readonly term: number;
  readonly heavyRounds: Exclusion;
  /** This is set once the fence is being closed. */
  allRounds?: Exclusion;
  cancelIdleTimer?: Cancel;
  cancelClosedTimer?: Cancel;
  /** The callbacks of the commits that wait for the end of the fence. Each slot has at most one. */
  readonly waiters: (() => void)[];
}

export interface FencesOptions {
  readonly group: Group<unknown>;
  readonly clock: Clock;
  readonly gate: ReadGate;
  readonly reservations: Reservations;
  /** The batchers in which single-slot jobs and one-phase commits wait for their log entry. */
  readonly batchers: readonly { flush(): void }[];
  readonly isLeading: () => boolean;
  /** Logs the current time, and resolves when that entry is applied here. */
  readonly commitLogTime: () => Promise<void>;
}

export class Fences {
  private readonly options: FencesOptions;
  private readonly byName = new Map<string, Fence>();

  constructor(options: FencesOptions) {
    this.options = options;
  }

  get isEmpty(): boolean {
    return this.byName.size === 0;
  }

  /**
   * Creates or renews a fence, and resolves with whether its slots are free of heavy rounds yet.
   * Rejects with KvError if these rounds do not end in time.
   */
  async drain(name: string, covers: Covers): Promise<boolean> {
    const { clock } = this.options;
    const fence = this.byName.get(name) ?? this.create(name, covers);
    this.renew(name);
    let cancelWait: Cancel | undefined;
    try {
      return await new Promise<boolean>((resolve, reject) => {
        cancelWait = clock.after(drainWaitMsMax, () => {
          resolve(false);
        });
        fence.heavyRounds.whenFree.then(() => {
          resolve(this.byName.get(name) === fence);
        }, reject);
      });
    } catch (error) {
      this.end(name);
      throw error;
    } finally {
      cancelWait?.();
    }
  }

  /** Keeps a fence from expiring, and returns false if it has already ended. */
  renew(name: string): boolean {
    const fence = this.byName.get(name);
    if (fence === undefined) return false;
    fence.cancelIdleTimer?.();
    fence.cancelIdleTimer = this.options.clock.after(fenceIdleMsMax, this.end.bind(this, name));
    return true;
  }

  /** Stops all rounds, and awaits those that have proposed. Resolves with false if the fence is lost. */
  async close(name: string): Promise<boolean> {
    const { batchers, clock, gate, reservations, commitLogTime } = this.options;
    // The log of a new leader may hold prepares whose locks it does not know yet.
    await gate.waitForReadIndex();
    const fence = this.byName.get(name);
    if (fence === undefined) return false;
    fence.cancelClosedTimer ??= clock.after(fenceClosedMsMax, this.end.bind(this, name));
    fence.allRounds ??= reservations.exclude(fence.covers);
    await fence.allRounds.whenFree;
    // The commits that have passed the open fence must be applied before any scan.
    for (const batcher of batchers) batcher.flush();
    await commitLogTime();
    return this.byName.get(name) === fence;
  }

  /** Ends a fence, and resolves with whether it was closed and no other leader has served meanwhile. */
  async release(name: string): Promise<boolean> {
    const { group, gate } = this.options;
    const fence = this.byName.get(name);
    this.end(name);
    if (fence?.allRounds === undefined) return false;
    await gate.waitForReadIndex();
    return group.isLeader && group.term === fence.term;
  }

  /** Returns a promise for the end of a closed fence around the slot, if there is one. */
  waitIfClosed(slot: Slot): Promise<void> | undefined {
    const fence = this.findClosed(slot);
    return fence && new Promise((resolve) => fence.waiters.push(resolve));
  }

  isClosed(slot: Slot): boolean {
    return !this.isEmpty && this.findClosed(slot) !== undefined;
  }

  private findClosed(slot: Slot): Fence | undefined {
    return [...this.byName.values()].find(
      ({ allRounds, covers }) => allRounds !== undefined && covers(slot),
    );
  }

  end(name: string): void {
    const fence = this.byName.get(name);
    if (fence === undefined) return;
    this.byName.delete(name);
    fence.cancelIdleTimer?.();
    fence.cancelClosedTimer?.();
    fence.allRounds?.end();
    fence.heavyRounds.end();
    for (const resume of fence.waiters) resume();
  }

  onLeadershipLost(): void {
    for (const name of this.byName.keys()) this.end(name);
  }

  private create(name: string, covers: Covers): Fence {
    const { group, reservations, isLeading } = this.options;
    if (!isLeading()) throw notLeadingError();
    if (this.byName.size >= fencesMax) throw tooManyFencesError();
    const heavyRounds = reservations.excludeHeavy(covers);
    const fence = { covers, term: group.term, heavyRounds, waiters: [] };
    this.byName.set(name, fence);
    return fence;
  }
}

function tooManyFencesError(): KvError {
  return overloadedError(
    `a shard takes part in at most ${fencesMax} flushes, migrations and pins at once: try again later`,
    { limit: fencesMax, retryAfterMs: 200 },
  );
}
