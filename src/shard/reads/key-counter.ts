/**
 * Counts the keys that a shard serves, for DBSIZE and INFO. Clients such as ioredis send INFO on every
 * new connection, so the counts come from running totals, and only migrating slots are visited.
 *
 * The totals of the keys with a TTL are not stored. After a restart, the first request rebuilds them
 * from the expiry indexes, in the background and while writes continue.
 */
import type { ExpiringFigures, ShardFiguresReply } from '../../../proto/messages.js';
import { KeyKind, kindRange } from '../../../storage/index.js';
import { KiB } from '../../runtime/bytes.js';
import { messageOf } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { timeSlice, type Pause } from '../../runtime/time-slice.js';
import { withTimeout } from '../../runtime/waits.js';
import type { Slot } from '../../slots/slot.js';
import { tallyExpiry, type TallyChange } from '../apply/state/expiring-keys.js';
import { decodeExpiryKey } from '../apply/state/expiry-index.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { countDatabaseKeys, type DatabaseCountCache } from './database-keys.js';
import type { ReadGate } from './read-gate.js';
import { slotInUseError } from '../base/shard-errors.js';
import { isServing } from '../migration/slot-state.js';

export type ShardKeys = Pick<ShardFiguresReply, 'keys' | 'databases' | 'expiring'>;

export interface KeyCounterOptions {
  readonly machine: ShardMachine;
  readonly gate: Pick<ReadGate, 'waitForLocks' | 'requireNoPartialCommit'>;
  readonly clock: Clock;
  readonly log: Log;
  /** Returns the leader's current log time. */
  readonly nowMs: () => number;
}

/** Requests wait only for the start of a rebuild, because INFO gives up on a shard after 500 ms. */
export const rebuildWaitMs = 200;
const pageLimits = { pageLengthMax: 512, pageBytesMax: 256 * KiB, keysOnly: true };

export class KeyCounter {
  private readonly options: KeyCounterOptions;
  private readonly databaseCounts: DatabaseCountCache = new Map();
  /** Set during a rebuild. It resolves at the rebuild's end, or after `rebuildWaitMs`. */
  private rebuildWait: Promise<void> | undefined;
  private isClosed = false;
  private finishedStagedRounds = 0;

  constructor(options: KeyCounterOptions) {
    this.options = options;
    options.machine.onRoundEvent((event) => {
      if (event.kind === 'finished' && event.prepared.progress !== undefined)
        this.finishedStagedRounds++;
    });
  }

  close(): void {
    this.isClosed = true;
  }

  /** Waits for the current locks first, so that the counts include acknowledged transactions. */
  async count(withExpiring: boolean): Promise<Required<ShardKeys>> {
    const { machine, gate, clock } = this.options;
    // Only INFO asks for the keys with a TTL. It shows its last counts rather than delay a new connection.
    if (withExpiring && [...machine.locks.rounds()].some(({ progress }) => progress !== undefined))
      throw slotInUseError();
    if (machine.locks.size > 0) await gate.waitForLocks();
    if (withExpiring && machine.expiringKeys.uncountedSlots.size > 0)
      await (this.rebuildWait ??= this.startRebuild());
    const { finishedStagedRounds } = this;
    const databases = await countDatabaseKeys(machine, clock, this.databaseCounts);
    // If a staged round has applied pieces meanwhile, the caller must count again.
    gate.requireNoPartialCommit();
    if (this.finishedStagedRounds !== finishedStagedRounds) throw slotInUseError();
    const { slotState } = machine.live;
    // Both shards of a migration store the slot's keys, but only one may count them.
    const unserved = [...machine.slotsInMigration].filter((slot) => !isServing(slotState(slot)));
    const keys = unserved.reduce((left, slot) => left - slotState(slot).keys, machine.keys);
    return { keys, databases, expiring: withExpiring ? this.sumExpiring(unserved) : [] };
  }

  private sumExpiring(unserved: readonly Slot[]): ExpiringFigures[] {
    const { machine, nowMs } = this.options;
    const { expiringKeys } = machine;
    const sums = expiringKeys.sumWithout([
      ...new Set([...unserved, ...expiringKeys.uncountedSlots]),
    ]);
    return Array.from(sums, ([database, { keys, dueSeconds }]) => ({
      database,
      keys,
      meanTtlMs: Math.max(0, (dueSeconds / keys) * 1000 - nowMs()),
    }));
  }

  private startRebuild(): Promise<void> {
    const { clock, log } = this.options;
    const rebuilt = this.rebuild()
      .catch((cause: unknown) => {
        if (this.isClosed) return;
        log(
          'warn',
          { error: messageOf(cause) },
          'the keys with a TTL could not be counted: the next INFO tries again',
        );
      })
      .then(() => (this.rebuildWait = undefined));
    return withTimeout(clock, rebuildWaitMs, rebuilt, () => undefined);
  }

  private async rebuild(): Promise<void> {
    const { machine, clock } = this.options;
    const { expiringKeys } = machine;
    const pause = timeSlice(clock);
    for (const slot of expiringKeys.uncountedSlots) {
      if (this.isClosed || machine.expiringKeys !== expiringKeys) return;
      // The engine may be ahead of the tallies for these slots, so a later request counts them.
      if (machine.isBeingWritten(slot) || !isServing(machine.live.slotState(slot))) continue;
      // The iterator opens in the same step, so each later change is in the tallies and not in its view.
      expiringKeys.resetSlot(slot);
      const found = await this.tallyExpiryIndex(slot, pause);
      // A slot that was emptied meanwhile has left the set, and its tallies are already right.
      if (expiringKeys.uncountedSlots.delete(slot)) expiringKeys.apply(found);
      await pause();
    }
  }

  private async tallyExpiryIndex(slot: Slot, pause: Pause): Promise<readonly TallyChange[]> {
    const { engine, prefix, live } = this.options.machine;
    const { instance } = live.slotState(slot);
    const range = kindRange(prefix, { slot, instance }, KeyKind.expiry);
    const pages = engine.iterate({ ...range, ...pageLimits });
    const found: TallyChange[] = [];
    try {
      while (!this.isClosed) {
        const page = await pages.next();
        if (page.length === 0) break;
        for (const due of page.map(({ key }) => decodeExpiryKey(key)))
          if (due.kind === 'key') tallyExpiry(found, slot, due, 1);
        await pause();
      }
      return found;
    } finally {
      await pages.close();
    }
  }
}
