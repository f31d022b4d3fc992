/**
 * Lets the coordinators on this node read this replica without a reservation, even if it is a follower.
 * coordinator/local-reads.ts explains how they validate those reads.
 *
 * Invariant: a view returns exactly the records that a slot had at one change number, or nothing.
 * That change may be outdated. For example, a view returns nothing while the replica installs a snapshot.
 */
import type { Group } from '../../../group/group.js';
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';
import { KvError } from '../../../runtime/errors.js';
import { withTimeout } from '../../../runtime/waits.js';
import { confirmReadIndex } from '../../reads/read-gate.js';
import type { ReplicaView, ReservedSlot } from '../calls.js';
import type { ParticipantReader, ParticipantReaderOptions } from './participant-reader.js';

/**
 * A round waits at most this long for a follower to catch up, and then reads from the leader. Between
 * distant nodes, the two round trips of a follower's read index are added.
 */
export const catchUpMsMax = 50;

export interface ReplicaViewsOptions extends ParticipantReaderOptions {
  readonly group: Pick<Group<unknown>, 'readIndex' | 'distanceMs'>;
  readonly reader: ParticipantReader;
  readonly isLeading: () => boolean;
}

export class ReplicaViews {
  private readonly options: ReplicaViewsOptions;
  /** True while a read index is overdue. Further rounds then do not wait for this replica at all. */
  private isLagging = false;

  constructor(options: ReplicaViewsOptions) {
    this.options = options;
  }

  /** Returns a view once this replica has caught up with its leader, or undefined if it lags. */
  async open(): Promise<ReplicaView | undefined> {
    const { machine, reader, isLeading } = this.options;
    if (!isLeading() && !(await this.catchUp())) return undefined;
    const { layoutVersion } = machine;
    // A migration or a pin can remove records without taking a change number, so that number is not enough.
    const isIntact = (version: Pick<ReservedSlot, 'slot' | 'change'>): boolean =>
      machine.layoutVersion === layoutVersion &&
      !machine.isBeingWritten(version.slot) &&
      reader.isCurrent(version);
    return {
      readKeys: (keys) => {
        const located = keys.map((key) => ({ key, slot: machine.findSlot(key) }));
        const slots = located.map(({ slot }) => reader.describe(slot));
        const reading = readUnlessRefused(() => reader.readValues(located, false));
        // A locked slot is about to change, so a read of it would rarely be valid.
        return mapAwaitable(reading, (records = []) =>
          slots.map((slot, n) =>
            n < records.length && isIntact(slot) && !machine.locks.has(slot.slot)
              ? { slot, record: records[n] }
              : undefined,
          ),
        );
      },
      answer: (queries) =>
        mapAwaitable(
          readUnlessRefused(() => reader.answer({ claim: undefined, queries })),
          (answers) => (queries.every(isIntact) ? answers : undefined),
        ),
    };
  }

  private async catchUp(): Promise<boolean> {
    if (this.isLagging) return false;
    const { clock, group } = this.options;
    const caughtUp = confirmReadIndex(group)
      .then(() => true, ignoreRefusal)
      .finally(() => (this.isLagging = false));
    const giveUp = (): void => {
      this.isLagging = true;
    };
    const waitMsMax = catchUpMsMax + 2 * group.distanceMs;
    return (await withTimeout(clock, waitMsMax, caughtUp, giveUp)) === true;
  }
}

function readUnlessRefused<T>(read: () => Awaitable<T>): Awaitable<T | undefined> {
  try {
    const result = read();
    return result instanceof Promise ? result.catch(ignoreRefusal) : result;
  } catch (error) {
    return ignoreRefusal(error);
  }
}

/** If this replica refuses a read, the round asks the leader, which reports any lasting error. */
function ignoreRefusal(error: unknown): undefined {
  if (error instanceof KvError) return undefined;
  throw error;
}
