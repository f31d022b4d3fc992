/**
 * Serves one replica's part of a verification. The log command `verify` only opens a scan at its index.
 * Each CheckReplica call then reads one more step of it, so the caller sets the pace, and a check whose
 * caller has gone does no further work. The scan stays open until the caller has descended the hash tree.
 */
import type { CheckReplicaReply, CheckReplicaRequest } from '../../../proto/messages.js';
import type { LogIndex } from '../../../raft/index.js';
import { isStateDamaged, type EngineScan } from '../../../storage/index.js';
import type { Group } from '../../group/group.js';
import type { Log } from '../../observe/log.js';
import {
  badBlockReason,
  narrowedSlotsMax,
  parentsMax,
  TreeDepth,
} from '../../overview/replica-comparison.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { asError, invalid, messageOf } from '../../runtime/errors.js';
import { pinSlotMax } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { stepHashTree, type ScannedState, type TreeQuery } from './hash-tree.js';

/** The maximum number of open scans per replica: one for a scheduled check, and one for an operator's. */
const openScansMax = 2;
/** A scan is closed if nobody reads it for this long, because it keeps deleted data on the disk. */
export const scanIdleMsMax = 60_000;

interface OpenScan {
  readonly opening: Promise<EngineScan>;
  /** The machine's `loadCount` shows whether a snapshot has since replaced the scanned state. */
  readonly loadCount: number;
  /** The slots' stored checksums and key counts. The field is cleared once the scan task has them. */
  state: ScannedState | undefined;
  /** The first error ends the scan, because a later step could skip records. */
  failure?: Error;
  cancelIdleTimer: Cancel;
}

export interface ReplicaChecksOptions {
  readonly group: Pick<
    Group<unknown>,
    'id' | 'appliedIndex' | 'status' | 'readFailure' | 'isApplyHalted'
  >;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
}

export class ReplicaChecks {
  private readonly options: ReplicaChecksOptions;
  private readonly scans = new Map<LogIndex, OpenScan>();
  private isClosed = false;

  constructor(options: ReplicaChecksOptions) {
    this.options = options;
    options.machine.onVerifyCommand = (index) => this.open(index);
  }

  /** Runs one step of a query, or closes the scan. Rejects with KV_INVALID if there is no such scan. */
  async read(request: CheckReplicaRequest): Promise<CheckReplicaReply> {
    const { group, machine, clock } = this.options;
    const { atIndex, depth, slots, parents } = request;
    checkQuery(request);
    if (request.close === true) this.closeScan(atIndex);
    const { appliedIndex } = group;
    if (group.readFailure !== undefined) return { appliedIndex: atIndex, ...describeBadBlock() };
    const restoring = group.status().restoring || group.isApplyHalted;
    if (request.close === true || (appliedIndex < atIndex && !restoring))
      return { appliedIndex, readBytes: 0, nodes: [] };
    const scan = this.scans.get(atIndex);
    if (scan === undefined || restoring || scan.loadCount !== machine.loadCount)
      throw invalid(
        `this replica of shard ${group.id} has no scan of index ${atIndex}: it was restarted, has ` +
          'installed a snapshot, or was not asked in time: check again',
      );
    scan.cancelIdleTimer();
    scan.cancelIdleTimer = clock.after(scanIdleMsMax, () => this.closeScan(atIndex));
    return { appliedIndex: atIndex, ...(await this.runStep(scan, { depth, slots, parents })) };
  }

  close(): void {
    this.isClosed = true;
    for (const index of this.scans.keys()) this.closeScan(index);
  }

  private async open(index: LogIndex): Promise<void> {
    if (this.isClosed) return;
    const { machine, clock } = this.options;
    const { engine, prefix, keyIndex, loadCount } = machine;
    for (const old of [...this.scans.keys()].slice(0, 1 - openScansMax)) this.closeScan(old);
    const slots = machine.listSlotTotals();
    const indexPrefix = keyIndex.phase === 'complete' ? keyIndex.prefix : undefined;
    const range = { start: machine.range.start, end: keyIndex.range.end };
    const opening = engine.openScan(range);
    this.scans.set(index, {
      opening,
      loadCount,
      state: { prefix, indexPrefix, slots },
      cancelIdleTimer: clock.after(scanIdleMsMax, () => this.closeScan(index)),
    });
    // The first step reports a failure to open the scan.
    await Promise.allSettled([opening]);
  }

  private async runStep(
    scan: OpenScan,
    query: TreeQuery,
  ): Promise<Omit<CheckReplicaReply, 'appliedIndex'>> {
    const { state } = scan;
    scan.state = undefined;
    try {
      if (scan.failure !== undefined) throw scan.failure;
      const { bytes, level } = await (await scan.opening).run(stepHashTree, { query, state });
      return { readBytes: bytes, nodes: [], ...level };
    } catch (error) {
      if (scan.failure === undefined) this.logFailure(error);
      scan.failure ??= asError(error);
      if (!isStateDamaged(error)) throw error;
      return describeBadBlock();
    }
  }

  private closeScan(index: LogIndex): void {
    const scan = this.scans.get(index);
    this.scans.delete(index);
    scan?.cancelIdleTimer();
    scan?.opening
      .then((opened) => opened.close())
      .catch((error: unknown) => {
        if (error !== scan.failure) this.logFailure(error);
      });
  }

  private logFailure(error: unknown): void {
    if (this.isClosed) return;
    const { group, log } = this.options;
    log('warn', { group: group.id, error: messageOf(error) }, 'a check could not read the replica');
  }
}

/** The result of a replica that cannot be read has no hash. */
function describeBadBlock(): Omit<CheckReplicaReply, 'appliedIndex'> {
  const root = { hash: '', damage: badBlockReason, damagedSlots: [], collections: 0 };
  return { readBytes: 0, nodes: [], root };
}

function checkQuery({ depth, slots, parents }: TreeQuery): void {
  if (depth > TreeDepth.records) throw invalid(`depth is at most ${TreeDepth.records}`);
  if (slots.length > narrowedSlotsMax || slots.some((slot) => slot > pinSlotMax))
    throw invalid(`slots takes at most ${narrowedSlotsMax} slots, from 0 to ${pinSlotMax}`);
  if (parents.length > parentsMax) throw invalid(`parents takes at most ${parentsMax} ids`);
}
