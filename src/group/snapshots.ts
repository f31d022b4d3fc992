/**
 * State machine images to and from other replicas. The order of an install is rule D15's: synced
 * mark -> data -> one synced batch (applied mark, mark removed) -> synced reset of the Raft log
 * (by the core's next Ready) -> acknowledgement.
 */
import type { LogIndex, NodeId, ReplicaId, SnapshotMeta } from '../../raft/index.js';
import {
  exportSnapshot,
  importSnapshot,
  putInstalledMarker,
  putRestoringMarker,
  SnapshotDamaged,
} from '../../storage/index.js';
import type { Clock } from '../observe/clock.js';
import { timeSlice } from '../observe/time-slice.js';
import { SnapshotInterrupted, type IncomingSnapshot } from '../transport/transport.js';
import type { GroupContext } from './group-context.js';

/** Snapshots of one replica: it sends any number at a time, and receives at most one. */
export class Snapshots<R> {
  readonly counts = { snapshotsSent: 0, snapshotsInstalled: 0 };
  private readonly driver: GroupContext<R>;
  /** Offered, and not yet asked for by the core. */
  private incoming: IncomingSnapshot | undefined;
  private installing: Promise<void> | undefined;

  constructor(driver: GroupContext<R>) {
    this.driver = driver;
  }

  /** Keeps what is offered until the core has said whether it wants it; false: refused. */
  acceptOffer(incoming: IncomingSnapshot): boolean {
    if (this.driver.closed || this.incoming !== undefined || this.installing !== undefined) {
      incoming.finish({ ok: false, reason: 'another snapshot is being installed' });
      return false;
    }
    this.incoming = incoming;
    return true;
  }

  /** The core has seen the offer: what it has not asked for by now is not wanted. */
  rejectUnwanted(): void {
    this.incoming?.finish({ ok: false, reason: 'not wanted' });
    this.incoming = undefined;
  }

  close(): void {
    this.incoming?.finish({ ok: false, reason: 'the node is stopping' });
  }

  /** Resolves when none is being installed. */
  async idle(): Promise<void> {
    await this.installing;
  }

  sendTo(to: ReplicaId): void {
    const node = this.driver.replicaNodes.findNode(to);
    if (node === undefined) {
      this.driver.node.snapshotSent({ to, index: 0, ok: false });
      return;
    }
    this.counts.snapshotsSent++;
    this.driver.runInBackground(
      sendSnapshot(this.driver, { to, node }).then((result) => {
        // The term may have changed: the core ignores a result that it does not wait for.
        if (!this.driver.closed) this.driver.node.snapshotSent({ to, ...result });
        this.driver.dependencies.wake();
      }),
    );
  }

  restore(snapshot: SnapshotMeta): void {
    const { incoming } = this;
    this.incoming = undefined;
    if (incoming?.header.snapshot.index !== snapshot.index) {
      // The message came without its stream: nothing to install.
      this.driver.node.restored(snapshot, false);
      return;
    }
    this.driver.onInstalling();
    this.installing = installSnapshot(this.driver, snapshot, incoming)
      .then((ok) => {
        this.installing = undefined;
        if (this.driver.closed) {
          incoming.finish({ ok: false, reason: 'the replica is closed' });
          return;
        }
        this.onInstalled(snapshot, ok);
        incoming.finish(ok ? { ok } : { ok, reason: 'the install failed' });
      })
      .catch((error: unknown) => {
        this.driver.reportFatal(error);
      });
  }

  private onInstalled(snapshot: SnapshotMeta, ok: boolean): void {
    if (ok) {
      this.counts.snapshotsInstalled++;
      this.driver.onInstalled(snapshot);
    }
    this.driver.node.restored(snapshot, ok);
    this.driver.replicaNodes.syncWithMembership();
    this.driver.dependencies.wake();
  }
}

async function sendSnapshot<R>(
  driver: GroupContext<R>,
  { to, node }: { readonly to: ReplicaId; readonly node: NodeId },
): Promise<{ readonly index: LogIndex; readonly ok: boolean }> {
  const { dependencies, machine } = driver;
  // Between two batches, so that view and applied index belong together.
  await driver.applierIdle();
  const index = driver.appliedIndex;
  const term = driver.node.termAt(index);
  // Leadership may be lost, or the log reset, during the wait: then the snapshot is not needed.
  if (term === undefined || !driver.isLeader) return { index: 0, ok: false };
  const snapshot: SnapshotMeta = { index, term, membership: driver.node.membershipAt(index) };
  const chunks = exportSnapshot(dependencies.engine, machine.range);
  const progress = driver.catchUps.begin(to, node, index);
  const { generation } = driver.node;
  const { id: group, replica: from, term: leaderTerm } = driver;
  const header = { group, generation, from, to, term: leaderTerm, snapshot };
  try {
    const sliced = inTimeSlices(chunks, dependencies.clock, (bytes) => {
      progress.onSent(bytes);
    });
    const { ok, reason } = await dependencies.transport.sendSnapshot(node, header, sliced);
    progress.onEnded({ ok, reason });
    dependencies.logLine(
      ok ? 'info' : 'warn',
      { group: driver.id, to, index, reason },
      ok ? 'snapshot sent' : 'snapshot not taken',
    );
    return { index, ok };
  } finally {
    await chunks.discard();
  }
}

/**
 * Passes chunks on, with a pause before each (R48). While the other side keeps up, neither the engine nor the socket
 * would give the event loop a turn.
 */
async function* inTimeSlices(
  chunks: AsyncIterable<Uint8Array>,
  clock: Clock,
  onChunk: (bytes: number) => Promise<void> | void,
): AsyncGenerator<Uint8Array> {
  const pause = timeSlice(clock);
  for await (const chunk of chunks) {
    await onChunk(chunk.length);
    await pause();
    yield chunk;
  }
}

/** False when the stream broke: the mark stays, and another snapshot is asked for. */
async function installSnapshot<R>(
  driver: GroupContext<R>,
  snapshot: SnapshotMeta,
  incoming: IncomingSnapshot,
): Promise<boolean> {
  const { dependencies, machine, prefix, id } = driver;
  const { engine, logLine, clock, throttle } = dependencies;
  // A batch that is being applied belongs to the old state: it must not land on the new one.
  await driver.applierIdle();
  const begin = engine.batch();
  putRestoringMarker(begin, prefix, snapshot);
  await engine.write(begin, { sync: true });
  try {
    const chunks = inTimeSlices(incoming.chunks, clock, (bytes) => throttle.wait('bulk', bytes));
    await importSnapshot(engine, { prefix, range: machine.range }, chunks);
  } catch (error) {
    if (!(error instanceof SnapshotDamaged) && !(error instanceof SnapshotInterrupted)) throw error;
    logLine(
      'warn',
      { group: id, index: snapshot.index, reason: error.message },
      'snapshot was cut or damaged: another one is needed',
    );
    return false;
  }
  const end = engine.batch();
  putInstalledMarker(end, prefix, snapshot);
  await engine.write(end, { sync: true });
  await machine.load();
  logLine('info', { group: id, index: snapshot.index, term: snapshot.term }, 'snapshot installed');
  return true;
}
