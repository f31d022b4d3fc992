/**
 * The quarantine of a replica whose state is damaged, while its Raft log is intact.
 *
 * Invariant: no data leaves a quarantined replica. For example, a leader that is quarantined fails
 * its waiting reads, cuts off the snapshot that it is sending, and transfers its leadership. It still
 * votes and stores entries, and applies them as far as it can.
 *
 * A quarantine for wrong records is stored as a replica marker, so it survives a restart. It ends when a
 * snapshot has replaced the state, or when an operator releases the replica. A quarantine for a failed
 * read is not stored (read-failures.ts).
 */
import { putQuarantineMarker, type QuarantineMarker } from '../../storage/index.js';
import { unavailableError } from '../runtime/errors.js';
import { Semaphore } from '../runtime/semaphore.js';
import type { GroupContext } from './group-context.js';

/** The reason for a quarantine is truncated to this length, because every status reply repeats it. */
const reasonLengthMax = 1000;

type QuarantineContext = Pick<
  GroupContext<unknown>,
  'id' | 'prefix' | 'node' | 'dependencies' | 'closed' | 'isLeader' | 'stopReads' | 'reportFatal'
>;

/** Each method takes effect at once, and resolves when that effect is durable. */
export class Quarantine {
  /** The marker describes the current quarantine, and is undefined while the replica is in service. */
  marker: QuarantineMarker | undefined;
  /** Counts the quarantines that have begun since the replica was opened. */
  count = 0;
  private stored: QuarantineMarker | undefined;
  private readFailure: QuarantineMarker | undefined;
  private isLastResort = false;
  private readonly group: QuarantineContext;
  private readonly writeMutex = new Semaphore(1);

  constructor(group: QuarantineContext, stored: QuarantineMarker | undefined) {
    this.group = group;
    this.marker = this.stored = stored;
    this.updateCore();
  }

  /** True if the replica must not serve even as the last resort, because its records may be wrong. */
  get isStored(): boolean {
    return this.stored !== undefined;
  }

  createMarker(reason: string): QuarantineMarker {
    const { dependencies, isLeader } = this.group;
    return {
      reason: reason.slice(0, reasonLengthMax),
      sinceMs: Math.floor(dependencies.clock.wallMs()),
      wasLeader: isLeader,
      rebuildRequested: false,
    };
  }

  /** Takes the replica out of service. A replica that is already quarantined keeps its first reason. */
  begin(reason: string): Promise<void> {
    return this.store(this.stored ?? this.createMarker(reason));
  }

  /** Asks the leader for a snapshot that replaces the state. Does nothing for a replica in service. */
  requestRebuild(): Promise<void> {
    return this.store(this.stored && { ...this.stored, rebuildRequested: true });
  }

  /** Returns the replica to service with the state that it has, unless a read of that has failed. */
  end(): Promise<void> {
    return this.store(undefined);
  }

  setReadFailure(marker: QuarantineMarker | undefined, isLastResort: boolean): void {
    this.readFailure = marker;
    this.isLastResort = isLastResort;
    this.update();
  }

  /**
   * Passes the quarantine to the Raft core. The driver also calls this on every tick, because a node
   * with a full disk must not ask for a snapshot: it would refuse it, and miss appends meanwhile. Nor
   * does a snapshot help after a failed read, because the bad block would stay in its file.
   */
  updateCore(): void {
    const { id, node, dependencies, closed } = this.group;
    if (closed) return;
    const wantsSnapshot =
      this.marker?.rebuildRequested === true &&
      this.readFailure === undefined &&
      !dependencies.refusesBulkData(dependencies.ownNode, id);
    node.setQuarantine(this.marker && (wantsSnapshot ? 'rebuild' : 'held'));
  }

  /** Resolves when no marker is being written. */
  idle(): Promise<void> {
    return this.writeMutex.run(() => Promise.resolve());
  }

  private update(): void {
    const { id, dependencies } = this.group;
    const before = this.marker;
    const marker = this.stored ?? (this.isLastResort ? undefined : this.readFailure);
    this.marker = marker;
    this.updateCore();
    dependencies.wake();
    if (before === undefined && marker !== undefined) {
      this.count++;
      dependencies.logLine('warn', { group: id, reason: marker.reason }, 'replica quarantined');
      this.group.stopReads();
    } else if (before !== undefined && marker === undefined)
      dependencies.logLine('info', { group: id }, 'quarantine ended');
  }

  private store(marker: QuarantineMarker | undefined): Promise<void> {
    const { group } = this;
    const { engine } = group.dependencies;
    this.stored = marker;
    this.update();
    return this.writeMutex.run(async () => {
      if (group.closed) throw unavailableError(`the replica of group ${group.id} is closed`);
      const batch = engine.batch();
      putQuarantineMarker(batch, group.prefix, marker);
      await engine.write(batch, { sync: true }).catch((error: unknown) => {
        group.reportFatal(error);
        throw error;
      });
    });
  }
}
