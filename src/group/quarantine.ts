/**
 * The quarantine of a replica whose state is damaged, while its Raft log is intact.
 *
 * Invariant: no data leaves a quarantined replica, also after a restart (D640). For example, a leader
 * that is quarantined fails its waiting reads, cuts off the snapshot that it is sending, and transfers
 * its leadership. It still votes, stores entries and applies them.
 *
 * The quarantine is stored as a replica marker, which snapshots do not carry. It ends when a snapshot
 * has replaced the state, or when an operator releases the replica.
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
  private readonly group: QuarantineContext;
  private readonly writeMutex = new Semaphore(1);

  constructor(group: QuarantineContext, stored: QuarantineMarker | undefined) {
    this.group = group;
    this.marker = stored;
    this.updateCore();
  }

  /** Takes the replica out of service. A replica that is already quarantined keeps its first reason. */
  begin(reason: string): Promise<void> {
    if (this.marker !== undefined) return this.store(this.marker);
    const { id, dependencies, isLeader } = this.group;
    this.count++;
    dependencies.logLine('warn', { group: id, reason }, 'replica quarantined');
    const stored = this.store({
      reason: reason.slice(0, reasonLengthMax),
      sinceMs: Math.floor(dependencies.clock.wallMs()),
      wasLeader: isLeader,
      rebuildRequested: false,
    });
    this.group.stopReads();
    return stored;
  }

  /** Asks the leader for a snapshot that replaces the state. Does nothing for a replica in service. */
  requestRebuild(): Promise<void> {
    return this.store(this.marker && { ...this.marker, rebuildRequested: true });
  }

  /** Returns the replica to service with the state that it has. */
  end(): Promise<void> {
    const { id, dependencies } = this.group;
    if (this.marker !== undefined) dependencies.logLine('info', { group: id }, 'quarantine ended');
    return this.store(undefined);
  }

  /**
   * Passes the quarantine to the Raft core. The driver also calls this on every tick, because a node
   * with a full disk must not ask for a snapshot: it would refuse it, and miss appends meanwhile.
   */
  updateCore(): void {
    const { id, node, dependencies, closed } = this.group;
    if (closed) return;
    const wantsSnapshot =
      this.marker?.rebuildRequested === true &&
      !dependencies.refusesBulkData(dependencies.ownNode, id);
    node.setQuarantine(this.marker && (wantsSnapshot ? 'rebuild' : 'held'));
  }

  /** Resolves when no marker is being written. */
  idle(): Promise<void> {
    return this.writeMutex.run(() => Promise.resolve());
  }

  private store(marker: QuarantineMarker | undefined): Promise<void> {
    const { group } = this;
    const { engine, wake } = group.dependencies;
    this.marker = marker;
    this.updateCore();
    wake();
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
