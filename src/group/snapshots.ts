/**
 * Raft snapshot transfer (InstallSnapshot): sends the state machine's data to other replicas, and
 * installs theirs.
 *
 * Invariant: a partly installed snapshot is never mistaken for a valid state. An install
 * syncs a restoring marker, writes the data, and replaces the marker with the applied index in one
 * synced batch. The core's next `Ready` then resets the Raft log, and only after that sync
 * acknowledges the snapshot. For example, a crash halfway through the data leaves the marker, so
 * the replica requests another snapshot.
 */
import type { LogIndex, NodeId, ReplicaId, SnapshotMeta } from '../../raft/index.js';
import {
  exportSnapshot,
  importSnapshot,
  isStateDamaged,
  putInstalledMarker,
  putRestoringMarker,
  SnapshotDamaged,
  type SnapshotStream,
} from '../../storage/index.js';
import { KvError } from '../runtime/errors.js';
import { timeSlice } from '../runtime/time-slice.js';
import { sleep } from '../runtime/waits.js';
import {
  SnapshotInterrupted,
  type IncomingSnapshot,
  type SnapshotHeader,
} from '../transport/transport.js';
import type { CatchUpTracker } from './catch-ups.js';
import type { DriverDependencies, GroupContext } from './group-context.js';

const diskFullReason =
  "the receiver's disk is nearly full: free space there, or move the replica to another node";
const receiverDamagedReason =
  'the receiver has a damaged file, so its node must renew its state first';
const senderDamagedReason = "the sender's state is damaged";
/** The leader waits this long before it repeats a snapshot that has failed for one of these reasons. */
const retryDelayMs = 2000;
const lastingReasons = [diskFullReason, receiverDamagedReason, senderDamagedReason];
/**
 * After a snapshot has filled the disk, the replica refuses others for this multiple of the time
 * that it took. The node's other replicas can use the freed space meanwhile.
 */
const diskFullBackoffFactor = 10;
/** A replica refuses snapshots for at most this long after one has filled the disk. */
const diskFullBackoffMsMax = 30_000;

type InstallResult = 'installed' | 'interrupted' | 'diskFull';

/** Manages one replica's snapshots. It can send any number at a time, but receives at most one. */
export class Snapshots<R> {
  readonly counts = { snapshotsSent: 0, snapshotsInstalled: 0 };
  private readonly driver: GroupContext<R>;
  /** An offered snapshot that the Raft core has not accepted yet. */
  private offeredSnapshot: IncomingSnapshot | undefined;
  private installInFlight: Promise<void> | undefined;
  /** The monotonic time until which offers are refused, because the last snapshot did not fit. */
  private refusesUntilMs = Number.NEGATIVE_INFINITY;

  constructor(driver: GroupContext<R>) {
    this.driver = driver;
  }

  /**
   * Holds an offered snapshot until the Raft core decides on it. Returns false if the offer is
   * rejected at once.
   */
  acceptOffer(incoming: IncomingSnapshot): boolean {
    if (
      this.driver.closed ||
      this.offeredSnapshot !== undefined ||
      this.installInFlight !== undefined
    ) {
      incoming.finish({ ok: false, reason: 'another snapshot is being installed' });
      return false;
    }
    if (this.driver.readFailure !== undefined) {
      incoming.finish({ ok: false, reason: receiverDamagedReason });
      return false;
    }
    const nowMs = this.driver.dependencies.clock.monotonicMs();
    if (isOwnDiskFull(this.driver) || nowMs < this.refusesUntilMs) {
      incoming.finish({ ok: false, reason: diskFullReason });
      return false;
    }
    this.offeredSnapshot = incoming;
    return true;
  }

  /** Rejects the offered snapshot if the Raft core has seen it and did not accept it. */
  rejectUnacceptedOffer(): void {
    this.offeredSnapshot?.finish({ ok: false, reason: 'not wanted' });
    this.offeredSnapshot = undefined;
  }

  close(): void {
    this.offeredSnapshot?.finish({ ok: false, reason: 'the node is stopping' });
  }

  /** Resolves when no snapshot is being installed. */
  async idle(): Promise<void> {
    await this.installInFlight;
  }

  /** Starts sending a snapshot to the replica `to` in the background. */
  sendTo(to: ReplicaId): void {
    const node = this.driver.replicaNodes.findNode(to);
    if (node === undefined) {
      this.driver.node.snapshotSent({ to, index: 0, ok: false });
      return;
    }
    this.counts.snapshotsSent++;
    this.driver.runInBackground(
      sendSnapshot(this.driver, { to, node })
        .catch(describeSenderDamage)
        .then(async (result) => {
          const { id, dependencies } = this.driver;
          if (lastingReasons.includes(result.reason ?? ''))
            do await sleep(dependencies.clock, retryDelayMs);
            while (this.isAwaitingSnapshot(to) && dependencies.refusesBulkData(node, id));
          // The term may have changed meanwhile; the core ignores a result that it does not expect.
          if (!this.driver.closed) this.driver.node.snapshotSent({ to, ...result });
          this.driver.dependencies.wake();
        }),
    );
  }

  private isAwaitingSnapshot(replica: ReplicaId): boolean {
    const { closed, node } = this.driver;
    const peer = closed ? undefined : node.status().progress.find(({ id }) => id === replica);
    // A quarantined replica that has withdrawn its request for a rebuild needs appends again.
    return peer?.state === 'snapshot' && peer.quarantine !== 'held';
  }

  /** Installs the offered snapshot in the background, after the Raft core has accepted it. */
  restore(snapshot: SnapshotMeta): void {
    const { offeredSnapshot } = this;
    this.offeredSnapshot = undefined;
    if (offeredSnapshot?.header.snapshot.index !== snapshot.index) {
      // The snapshot message arrived without its data stream, so there is nothing to install.
      this.driver.node.restored(snapshot, false);
      return;
    }
    this.driver.stopReads();
    const { clock } = this.driver.dependencies;
    const startMs = clock.monotonicMs();
    this.installInFlight = installSnapshot(this.driver, snapshot, offeredSnapshot)
      .catch((error: unknown): InstallResult => {
        if (!isStateDamaged(error)) throw error;
        return 'interrupted';
      })
      .then((result) => {
        this.installInFlight = undefined;
        if (this.driver.closed) {
          offeredSnapshot.finish({ ok: false, reason: 'the replica is closed' });
          return;
        }
        const nowMs = clock.monotonicMs();
        const backoffMs = Math.min(diskFullBackoffFactor * (nowMs - startMs), diskFullBackoffMsMax);
        if (result === 'diskFull') this.refusesUntilMs = nowMs + backoffMs;
        const ok = result === 'installed';
        const reason = result === 'diskFull' ? diskFullReason : 'the install failed';
        this.onInstalled(snapshot, ok);
        offeredSnapshot.finish(ok ? { ok } : { ok, reason });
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

/** A node below its disk reserve neither accepts nor continues a snapshot. */
function isOwnDiskFull<R>({ id, dependencies }: GroupContext<R>): boolean {
  return dependencies.refusesBulkData(dependencies.ownNode, id);
}

/**
 * Opens a snapshot of the applied state. Must be called between two apply batches. Returns
 * undefined if leadership was lost or the log was reset while the request waited for that.
 */
async function openSnapshot<R>(
  driver: GroupContext<R>,
  { to, node }: { readonly to: ReplicaId; readonly node: NodeId },
): Promise<OutgoingSnapshot | undefined> {
  const index = driver.appliedIndex;
  const term = driver.node.termAt(index);
  if (term === undefined || !driver.isLeader) return undefined;
  const snapshot: SnapshotMeta = { index, term, membership: driver.node.membershipAt(index) };
  const progress = driver.catchUps.begin(to, node, index);
  const { generation } = driver.node;
  const { id: group, replica: from, term: leaderTerm } = driver;
  const header = { group, generation, from, to, term: leaderTerm, snapshot };
  const { machine, dependencies } = driver;
  const opening =
    machine.openSnapshotStream?.() ?? exportSnapshot(dependencies.engine, machine.range);
  const chunks = await opening.catch((error: unknown) => {
    progress.onTransferEnded({ ok: false, reason: senderDamagedReason });
    throw error;
  });
  return { header, chunks, progress };
}

interface OutgoingSnapshot {
  readonly header: SnapshotHeader;
  readonly chunks: SnapshotStream;
  readonly progress: ReturnType<CatchUpTracker['begin']>;
}

interface SendResult {
  readonly index: LogIndex;
  readonly ok: boolean;
  readonly reason?: string;
}

const senderDamaged: SendResult = { index: 0, ok: false, reason: senderDamagedReason };

/** A failed read and a failed audit both end the stream with a KvError. Any other error is rethrown. */
function describeSenderDamage(error: unknown): SendResult {
  if (!(error instanceof KvError)) throw error;
  return senderDamaged;
}

async function sendSnapshot<R>(
  driver: GroupContext<R>,
  { to, node }: { readonly to: ReplicaId; readonly node: NodeId },
): Promise<SendResult> {
  const { dependencies, quarantineCount } = driver;
  // The receiver would delete its own copy for a snapshot that cannot be read to its end.
  if (driver.readFailure !== undefined) return senderDamaged;
  const outgoing = await driver.runBetweenBatches(() => openSnapshot(driver, { to, node }));
  if (outgoing === undefined) return { index: 0, ok: false };
  const { header, chunks, progress } = outgoing;
  const { index } = header.snapshot;
  let failure: SendResult | undefined;
  // The receiver discards a snapshot that lacks its end. A quarantine cuts the stream off too.
  async function* streamWhileIntact(): AsyncGenerator<Uint8Array> {
    const onChunk = (bytes: number): void => progress.onBytesSent(bytes);
    try {
      for await (const chunk of streamChunksWithPauses(chunks, dependencies, onChunk)) {
        if (driver.quarantineCount !== quarantineCount) return;
        yield chunk;
      }
    } catch (error) {
      failure = describeSenderDamage(error);
    }
  }
  try {
    const verdict = await dependencies.transport.sendSnapshot(node, header, streamWhileIntact());
    const { ok, reason } = { ...verdict, ...failure };
    progress.onTransferEnded({ ok, reason });
    dependencies.logLine(
      ok ? 'info' : 'warn',
      { group: driver.id, to, index, reason },
      ok ? 'snapshot sent' : 'snapshot not taken',
    );
    return { index, ok, reason };
  } finally {
    await chunks.discard();
  }
}

/**
 * Yields the chunks within the node's rate limit, and pauses before a chunk if the current time
 * slice is used up. Otherwise a fast receiver would starve the event loop whenever the engine
 * runs its tasks on this thread.
 */
async function* streamChunksWithPauses(
  chunks: AsyncIterable<Uint8Array>,
  { clock, bulkRate }: DriverDependencies,
  onChunk: (bytes: number) => Promise<void> | void,
): AsyncGenerator<Uint8Array> {
  const pause = timeSlice(clock);
  for await (const chunk of chunks) {
    await onChunk(chunk.length);
    await bulkRate.wait(chunk.length);
    await pause();
    yield chunk;
  }
}

/**
 * Installs a snapshot. If that fails, the restoring marker stays, and another snapshot is requested.
 */
async function installSnapshot<R>(
  driver: GroupContext<R>,
  snapshot: SnapshotMeta,
  incoming: IncomingSnapshot,
): Promise<InstallResult> {
  const { dependencies, machine, prefix, id } = driver;
  const { engine, logLine, throttle } = dependencies;
  // Wait for the apply batch in flight. It belongs to the old state, and must not be written over
  // the snapshot.
  await driver.runBetweenBatches(() => Promise.resolve());
  const isDamaged = driver.isQuarantined;
  const begin = engine.batch();
  putRestoringMarker(begin, prefix, snapshot);
  const derivedRanges = machine.dropDerivedData?.(begin, isDamaged) ?? [];
  await engine.write(begin, { sync: true });
  for (const range of derivedRanges) await engine.clear(range);
  const diskFull = new SnapshotInterrupted(diskFullReason);
  try {
    const chunks = streamChunksWithPauses(incoming.chunks, dependencies, (bytes) => {
      if (isOwnDiskFull(driver)) throw diskFull;
      return throttle.wait('bulk', bytes);
    });
    await importSnapshot(engine, { prefix, range: machine.range }, chunks);
  } catch (error) {
    if (!(error instanceof SnapshotDamaged) && !(error instanceof SnapshotInterrupted)) throw error;
    logLine(
      'warn',
      { group: id, index: snapshot.index, reason: error.message },
      'snapshot was cut or damaged: another one is needed',
    );
    if (error !== diskFull) return 'interrupted';
    // The partial copy is useless, and the node's other replicas need its space.
    await engine.clear(machine.range);
    return 'diskFull';
  }
  const end = engine.batch();
  putInstalledMarker(end, prefix, snapshot);
  await engine.write(end, { sync: true });
  // After a crash at this point the replica is intact but still quarantined, and is rebuilt once more.
  if (isDamaged && !driver.closed) await driver.endQuarantine();
  await machine.load();
  logLine('info', { group: id, index: snapshot.index, term: snapshot.term }, 'snapshot installed');
  return 'installed';
}
