/**
 * A point-in-time snapshot of one shard, for a backup. The snapshots of several shards form a
 * consistent cut if every shard keeps its write barrier until all snapshots are open.
 *
 * Invariant: if write A was acknowledged before write B began, a backup that contains B also
 * contains A, even if A went to another shard. This relies on no clock: `release` detects a
 * barrier that ended too early. Each shard drains its transactions before its barrier, so a cut has
 * all of a transaction or none.
 */
import type { ReadJournalReply } from '../../../proto/messages.js';
import type { LogIndex, Term } from '../../../raft/index.js';
import type { EngineScan } from '../../../storage/index.js';
import { MiB } from '../../runtime/bytes.js';
import { notAppliedError, unavailableError, type KvError } from '../../runtime/errors.js';
import type { Group } from '../../group/group.js';
import type { WriteBarrier } from '../../group/write-barrier.js';
import type { Clock } from '../../runtime/clock.js';
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { readBackupParts, splitBackupParts, type BackupPart } from './backup-scan.js';
import { ContentChecksums } from './content-checksums.js';
import type { JournalView } from '../history/journal/key-journal.js';
import { readJournalPage } from './journal-reader.js';
import { absentSlotState, type SlotState } from '../migration/slot-state.js';
import { slotLockedError } from '../base/shard-errors.js';
import type { Exclusion, Reservations } from '../transactions/participant/reservations.js';

/**
 * The maximum duration of draining and the write barrier together. After that, writes resume and
 * the backup must start again.
 */
export const barrierMsMax = 1000;

/** One read covers at most this many slots, which bounds its time if the slots are nearly empty. */
const slotsPerReadMax = 256;

export interface BackupSource {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly clock: Pick<Clock, 'after' | 'monotonicMs'>;
  readonly reservations: Pick<Reservations, 'exclude'>;
  /** Called for slots that contradict their checksums. The backup goes on unless this rejects. */
  readonly handleMismatch: (slots: readonly number[]) => Promise<void>;
}

/**
 * Drains a shard's rounds, and then opens a write barrier. Prepares are refused during the barrier,
 * not deferred: a deferred one would keep its round's locks on other shards, which wait to drain.
 */
class Hold {
  readonly sinceMs: number;
  readonly durationMsMax: number;
  private readonly source: BackupSource;
  private readonly exclusion: Exclusion;
  private barrier: WriteBarrier | undefined;
  private hasEnded = false;

  constructor(source: BackupSource, durationMsMax: number) {
    this.durationMsMax = durationMsMax;
    this.source = source;
    this.sinceMs = source.clock.monotonicMs();
    this.exclusion = source.reservations.exclude(() => true);
    source.clock.after(durationMsMax, () => {
      this.end();
    });
  }

  /** True while no command has been appended since the barrier was opened. */
  get isActive(): boolean {
    return this.barrier?.isActive === true;
  }

  /** Resolves with true once the shard is drained and its whole log is applied. */
  async takeEffect(): Promise<boolean> {
    await this.exclusion.whenFree;
    if (!this.hasEnded) this.barrier = this.source.group.openWriteBarrier();
    return (await this.barrier?.applied) ?? false;
  }

  end(): void {
    this.hasEnded = true;
    this.barrier?.end();
    this.exclusion.end();
  }
}

export class BackupSnapshot {
  readonly logTimeMs: number;
  /** The states of the slots that were ever written or migrated on this shard. */
  readonly states: ReadonlyMap<Slot, SlotState>;
  /** The number of the shard's hash slots that are not in `states`. */
  readonly untouched: number;
  readonly journal: JournalView | undefined;
  private readonly contentChecksums: ContentChecksums;
  private readonly scan: EngineScan;
  /** The prefix of all engine keys of this replica. */
  private readonly prefix: Uint8Array;
  private readonly group: Group<unknown>;
  private readonly hold: Hold;
  private readonly clock: BackupSource['clock'];
  /**
   * How long writes were blocked. Equals the maximum unless `release` ended the barrier earlier.
   */
  heldMs: number;
  private readonly term: Term;
  private readonly quarantineCount: number;
  private readonly handleMismatch: BackupSource['handleMismatch'];

  /** Requires an active barrier on the leader, with the whole log applied to the engine. */
  private constructor(source: BackupSource, hold: Hold, scan: EngineScan) {
    const { group, machine, clock } = source;
    this.handleMismatch = source.handleMismatch;
    this.group = group;
    this.hold = hold;
    this.clock = clock;
    this.term = group.term;
    this.quarantineCount = group.quarantineCount;
    this.prefix = machine.prefix;
    this.logTimeMs = machine.logTimeMs;
    this.states = machine.knownSlots();
    this.contentChecksums = new ContentChecksums(this.states, machine.sessionChecksums);
    this.untouched = machine.untouchedSlots;
    this.journal = machine.keyJournal?.openView();
    this.heldMs = hold.durationMsMax;
    this.scan = scan;
  }

  /**
   * Opens a snapshot, and defers the shard's writes until `release` or for `barrierMs` at most.
   * Rejects with KvError.
   */
  static async open(source: BackupSource, barrierMs = barrierMsMax): Promise<BackupSnapshot> {
    const { group, machine } = source;
    const { term } = group;
    const hold = new Hold(source, barrierMs);
    try {
      const isUpToDate = (await hold.takeEffect()) && (await confirmLeadership(group));
      // Draining has timed out, or the log held the prepare of an earlier leader.
      const [locked] = machine.locks.rounds();
      if (locked !== undefined) throw slotLockedError(locked.round.shard);
      const isUnchanged = (): boolean => hold.isActive && group.isLeader && group.term === term;
      if (isUpToDate && isUnchanged()) {
        const scan = await openScan(machine);
        // If the barrier has ended meanwhile, the scan may include writes that the states lack.
        if (isUnchanged()) return new BackupSnapshot(source, hold, scan);
        await scan.close();
      }
      throw barrierUnavailableError(group.id);
    } catch (error) {
      hold.end();
      throw error;
    }
  }

  /**
   * Ends the write barrier. Resolves with false if the snapshot may lack acknowledged writes,
   * because the barrier had already ended or leadership had changed.
   */
  async release(): Promise<boolean> {
    const { group, hold, term } = this;
    if (!hold.isActive) return false;
    hold.end();
    this.heldMs = this.clock.monotonicMs() - hold.sinceMs;
    // Check the role and term too: ReadIndex also succeeds on a deposed leader, through the new
    // one.
    return (await confirmLeadership(group)) && group.isLeader && group.term === term;
  }

  /**
   * Returns the content checksums of the slots. Those that need a scan of their session records stay
   * unknown if it cannot begin within `scanMsMax`.
   */
  async readContentChecksums(scanMsMax: number): Promise<Pick<ContentChecksums, 'find'>> {
    const { clock, contentChecksums, scan, prefix } = this;
    const endMs = clock.monotonicMs() + scanMsMax;
    await contentChecksums.scanSessions(scan, prefix, () => clock.monotonicMs() < endMs);
    return contentChecksums;
  }

  /**
   * Reads one part of each of the first `slots`, about 1 MiB in all. The first part begins after
   * the cursor `after`, unless that is empty. Only the last part may be incomplete. With `since`,
   * which has a change number for each slot, the parts hold change lists (backup-records.ts).
   */
  async read(
    slots: readonly Slot[],
    after: Uint8Array,
    since?: readonly number[],
  ): Promise<{ readonly parts: BackupPart[]; readonly readBytes: number }> {
    const instances = slots.slice(0, slotsPerReadMax).map((slot) => {
      const { instance, keys, checksum } = this.states.get(slot) ?? absentSlotState;
      return { slot, instance, keys, checksum };
    });
    const request = {
      prefix: this.prefix,
      instances,
      after,
      since: since?.slice(0, slotsPerReadMax),
    };
    // A scan must not be read further once it has met a bad block.
    this.requireUndamaged();
    const packed = await this.scan.run(readBackupParts, request);
    if (packed.damagedSlots.length > 0) await this.handleMismatch(packed.damagedSlots);
    this.requireUndamaged();
    return { parts: splitBackupParts(packed), readBytes: packed.readBytes };
  }

  /** Reads a page of the changes that `slots` have had after a log index; see journal-reader.ts. */
  async readJournal(
    slots: readonly Slot[],
    afterIndex: LogIndex,
    cursor: Uint8Array,
  ): Promise<ReadJournalReply> {
    const { scan, prefix, states, journal } = this;
    const page = await readJournalPage(
      { scan, prefix, states, journal },
      { slots, afterIndex, cursor },
    );
    this.requireUndamaged();
    return page;
  }

  private requireUndamaged(): void {
    if (this.group.quarantineCount !== this.quarantineCount)
      throw notAppliedError(
        'KV_DAMAGED',
        `this replica of shard ${this.group.id} was found to be damaged: start the backup again`,
      );
  }

  close(): Promise<void> {
    this.hold.end();
    return this.scan.close();
  }
}

/** Opens one scan of a shard's state and its key journal, so that trimming cannot affect a reader. */
export function openScan({ engine, range, keyJournal, bytes }: ShardMachine): Promise<EngineScan> {
  const { end } = keyJournal?.range ?? range;
  // The engine copies a small range on the event loop, in up to 8 ms. Restore points cannot afford that,
  // because they are frequent, and all shards of a node must open their scans within one short barrier.
  const usesThread = bytes > MiB || keyJournal?.isEnabled === true;
  return engine.openScan({ start: range.start, end }, { usesThread });
}

/** Starts the worker thread for snapshot scans early, so that writes are not paused while it starts. */
export async function startScanThread(machine: ShardMachine): Promise<void> {
  await (await openScan(machine)).close();
}

/** Runs a new ReadIndex round, without the read lease, and resolves with whether a quorum answered. */
function confirmLeadership(group: Group<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    group.readIndex({ lease: false }, ({ kind }) => {
      resolve(kind === 'ready');
    });
  });
}

function barrierUnavailableError(shard: number): KvError {
  return unavailableError(
    `shard ${shard} cannot be held now: its leader changes, or another backup begins: try again`,
    { retryAfterMs: 200 },
  );
}
