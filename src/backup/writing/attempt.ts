/**
 * One attempt to write a backup. The attempt holds a lease on the repository, which keeps `prune`
 * from deleting packs (data files). The lease consists of two marker files: `NAME.begun` contains the
 * start time, and `NAME.alive` the time of the last heartbeat. `prune` revokes an expired lease by
 * deleting `NAME.begun`, and the attempt then cannot commit. So a lease that is revoked by mistake
 * fails a backup, but never damages one.
 *
 * A failed attempt deletes its packs, whose random names no other backup shares. It keeps them
 * once it has sent its manifest, because that write may have succeeded without a reply.
 *
 * A third marker, `NAME.pending`, shows that the attempt's outcome is still open. It stays until the
 * attempt has deleted its packs, or has confirmed that it still held the lease after writing its
 * manifest. While it exists, `prune` deletes no older backup in favour of this one. It also
 * lets `prune` recognise the attempt's packs in a repository without any manifest.
 */
import { randomBytes } from 'node:crypto';
import { Unhealthy } from '../../runtime/command-errors.js';
import { messageOf } from '../../runtime/errors.js';
import type { Cancel } from '../../runtime/clock.js';
import type { Manifest } from '../format/manifest.js';
import { computeSaltPrefix, packDirectory } from '../format/packs.js';
import {
  heartbeatPath,
  inProgressMarkerPath,
  pendingMarkerPath,
  type BackupRepository,
} from '../format/repository.js';
import { hasContent, listConfirmed } from '../stores/reread.js';

const heartbeatIntervalMs = 60_000;
/**
 * An attempt counts as killed after this time without a heartbeat. The time is longer than the S3
 * store retries a failed write.
 */
export const attemptLeaseMs = 10 * 60_000;

export class BackupAttempt {
  readonly id: string;
  readonly saltPrefix: Buffer;
  private readonly repository: BackupRepository;
  private readonly stopHeartbeats: Cancel;
  /** The paths of the packs to delete if the attempt fails. It is emptied before the manifest is sent. */
  private uncommittedPacks: string[] = [];
  private hasSentHeartbeat = false;
  private hasSentManifest = false;
  private isCommitted = false;
  private hasEnded = false;

  /** `id` is the result of `beginBackup`. The caller must call `end`. */
  constructor(repository: BackupRepository, id: string) {
    this.repository = repository;
    this.id = id;
    this.saltPrefix = computeSaltPrefix(id);
    this.stopHeartbeats = repository.clock.every(heartbeatIntervalMs, () => {
      this.hasSentHeartbeat = true;
      repository.writeTimestamp(heartbeatPath(id)).catch((error: unknown) => {
        repository.warn(`warning: backup ${id} missed a heartbeat: ${messageOf(error)}`);
      });
    });
  }

  async markPending(): Promise<void> {
    await this.repository.store.write(pendingMarkerPath(this.id), new Uint8Array());
  }

  /**
   * Tries each operation of a backup and a restore on a small file, so that a missing permission
   * shows before the upload. The file is named like an unfinished pack, which `prune` deletes.
   */
  async probeStore(): Promise<void> {
    const { store } = this.repository;
    const content = randomBytes(32);
    const name = `${content.toString('hex')}.${randomBytes(6).toString('hex')}.part`;
    const path = `${packDirectory}/${name}`;
    const check = (operation: string, isRight: boolean): void => {
      if (!isRight)
        throw new Unhealthy(
          `${store.name} gives a wrong result for ${operation} of the test file ${path}, so it could not serve a ` +
            'restore: check the storage service, and any proxy before it',
        );
    };
    try {
      await store.write(path, content);
      check('a read', await hasContent(store, path, content));
      const part = { from: 8, length: 16 };
      check('a range read', await hasContent(store, path, content.subarray(8, 24), part));
      const isListed = (sizes: ReadonlyMap<string, number>): boolean =>
        sizes.get(name) === content.length;
      check('a listing', isListed(await listConfirmed(store, packDirectory, isListed)));
    } finally {
      await this.repository.tryRemove(path);
    }
  }

  /** Writes a pack. Rejects after `end`, because the writers of an aborted backup may still be running. */
  async write(path: string, bytes: Uint8Array): Promise<void> {
    if (this.hasEnded) throw new Error(`backup ${this.id} has ended`);
    this.uncommittedPacks.push(path);
    await this.repository.store.write(path, bytes);
  }

  async commit(manifest: Manifest): Promise<void> {
    await this.repository.requireInProgress(this.id);
    this.uncommittedPacks = [];
    this.hasSentManifest = true;
    await this.repository.commit(manifest);
    this.isCommitted = true;
  }

  /** Releases the lease, and deletes the packs of a failed attempt. `prune` deletes what remains. */
  async end(): Promise<void> {
    const { repository, id } = this;
    this.hasEnded = true;
    this.stopHeartbeats();
    // The lease is released first, because SIGKILL may follow a SIGTERM before all packs are deleted.
    const isReleased = this.isCommitted || (await repository.tryRemove(inProgressMarkerPath(id)));
    if (this.hasSentHeartbeat) await repository.tryRemove(heartbeatPath(id));
    for (const path of this.uncommittedPacks) if (!(await repository.tryRemove(path))) return;
    if (isReleased && !this.hasSentManifest) await repository.tryRemove(pendingMarkerPath(id));
  }
}

/**
 * Returns whether the lease of an attempt is 'held' or 'expired'. It is 'unknown' for a marker of
 * version 0.4.0 or earlier, which is empty.
 */
export async function readLeaseState(
  repository: BackupRepository,
  id: string,
): Promise<'held' | 'expired' | 'unknown'> {
  const { store, clock } = repository;
  const heartbeat = await repository.readTimestamp(heartbeatPath(id));
  const path = heartbeat === undefined ? inProgressMarkerPath(id) : heartbeatPath(id);
  const renewedMs = heartbeat ?? (await repository.readTimestamp(path)) ?? NaN;
  if (Number.isNaN(renewedMs)) return 'unknown';
  // A time far in the future comes from a wrong clock, and must not block the repository until then.
  const isRecent = (ageMs = Infinity): boolean => Math.abs(ageMs) < attemptLeaseMs;
  if (isRecent(clock.wallMs() - renewedMs)) return 'held';
  // The writer's clock may differ from this machine's, so the store must confirm the expiry.
  return isRecent(await store.measureAgeMs(path)) ? 'held' : 'expired';
}
