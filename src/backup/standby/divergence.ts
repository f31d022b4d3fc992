/**
 * Detects a standby whose data differs from its source. A backup records the checksum of every
 * slot, but is complete only long after its restore point. The agent therefore remembers a digest of
 * the standby's checksums at that point, and compares it when the backup appears. An agent that
 * restarts in between skips that comparison, and finds a lasting difference with the next backup.
 */
import type { StandbyTarget } from '../../../proto/messages.js';
import { hashBytes } from '../format/point-file.js';
import { groupByHashSlot } from '../restoring/restore.js';
import { noLimit, type StandbySource } from './source.js';

/** At most this many digests are kept, because those of failed backups are never compared and removed. */
const digestsMax = 1000;

interface BackupDigest {
  readonly point: number;
  readonly digest: string;
}

export class DivergenceCheck {
  private readonly source: Pick<StandbySource, 'listBackups' | 'findBackup' | 'findMismatch'>;
  /**
   * Maps the number of a restore point to the digest of the standby's data at that point.
   * `basePoint` identifies the last backup that the standby had copied by then.
   */
  private readonly own = new Map<number, { readonly digest: string; readonly basePoint: number }>();
  /** The digests of the backups that have been read, by name. An unusable backup has none. */
  private readonly backups = new Map<string, BackupDigest | undefined>();

  constructor(source: DivergenceCheck['source']) {
    this.source = source;
  }

  remember({ point, basePoint }: StandbyTarget, checksums: readonly number[]): void {
    this.own.set(point, { digest: digestChecksums(checksums), basePoint });
    if (this.own.size > digestsMax) this.own.delete(Math.min(...this.own.keys()));
  }

  /** Describes a difference that has arisen since the standby last copied a backup, if one is known. */
  async findDivergence(applied: StandbyTarget): Promise<string | undefined> {
    const mismatch = await this.source.findMismatch(applied);
    if (mismatch !== undefined) return mismatch;
    const { manifests } = await this.source.listBackups();
    for (const [number, each] of this.own)
      if (each.basePoint !== applied.basePoint) this.own.delete(number);
    const listed = new Set(manifests);
    for (const name of this.backups.keys()) if (!listed.has(name)) this.backups.delete(name);
    return this.own.size === 0 ? undefined : this.compareWithBackups(manifests);
  }

  private async compareWithBackups(names: readonly string[]): Promise<string | undefined> {
    const oldest = Math.min(...this.own.keys());
    for (const name of names.toReversed()) {
      const backup = await this.readDigest(name);
      if (backup === undefined) continue;
      if (backup.point < oldest) break;
      const own = this.own.get(backup.point);
      if (own === undefined) continue;
      if (own.digest !== backup.digest) {
        // The backup may be marked as damaged later. Its cached digest would then report a divergence
        // that no copy can repair.
        this.backups.delete(name);
        return `the standby's checksums at point ${backup.point} differ from those of backup ${name}`;
      }
      for (const number of this.own.keys()) if (number <= backup.point) this.own.delete(number);
      break;
    }
    return undefined;
  }

  private async readDigest(name: string): Promise<BackupDigest | undefined> {
    if (this.backups.has(name)) return this.backups.get(name);
    const backup = await this.source.findBackup(noLimit, [name]);
    const digest = backup && {
      point: backup.point.number,
      digest: digestChecksums(groupByHashSlot(backup).map(({ totals }) => totals.sum)),
    };
    this.backups.set(name, digest);
    return digest;
  }
}

/** Hashes the checksums of the slots that have records. A checksum covers the keys, and so identifies its slot. */
function digestChecksums(checksums: readonly number[]): string {
  return hashBytes(checksums.filter((checksum) => checksum !== 0).join());
}
