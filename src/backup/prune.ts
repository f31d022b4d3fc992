/**
 * Deletes old backups and their packs (data files) by mark and sweep. It deletes only files that
 * Quorate has written, and only after it has read every manifest (D60). Backups may be written
 * concurrently, so the order of the steps matters:
 *
 * Step 1: Read all manifests, list the packs, and choose the old backups. A failure up to here
 * deletes nothing.
 *
 * Step 2: Delete the old manifests. A backup that starts from now on can only share packs of the
 * retained backups.
 *
 * Step 3: If a backup is running, keep all packs. Each backup writes a marker file before it reuses
 * or writes a pack.
 *
 * Step 4: Read the manifests that have appeared since, and delete the packs of step 1 that no
 * manifest references.
 */
import { Unhealthy } from '../command-errors.js';
import {
  manifestPath,
  inProgressMarkerPath,
  parseStartTime,
  type BackupRepository,
  type BackupListing,
} from './repository.js';
import type { Manifest, Pack } from './manifest.js';
import { isSameCluster } from './origin.js';
import { hasPackHeader, isPackName, packDirectory, requirePacks } from './packs.js';
import { stripTemporarySuffix } from './stores/store.js';

const dayMs = 86_400_000;
/** A backup that has not finished after this time is assumed to have been killed. */
const backupDurationMsMax = dayMs;

export interface PruneResult {
  /** The names of the deleted backups. */
  readonly backups: readonly string[];
  /** The number of deleted pack files. */
  readonly packs: number;
  /**
   * The name of a backup that is in progress, or was killed less than a day ago. While there is
   * one, no pack is deleted.
   */
  readonly running: string | undefined;
}

interface ListedBackup {
  readonly name: string;
  readonly takenMs: number;
  /** True for a manifest that an operator has copied to another name. It is never pruned. */
  readonly isCopy: boolean;
  readonly hasIdentity: boolean;
  /** True if the latest backup is from another cluster than this one. */
  readonly isForeign: boolean;
  /** True if the backup is a consistent cut, and no later one lists it as damaged. */
  readonly isSound: boolean;
  readonly packs: readonly Pack[];
}

/**
 * Deletes old backups of the cluster that wrote the latest one, and the packs that no remaining
 * backup references. It keeps the last `keep` backups, and the last backup of each of the last
 * `keepDaily` days that have one.
 */
export async function pruneBackups(
  repository: BackupRepository,
  keep: number,
  keepDaily = 0,
): Promise<PruneResult> {
  const { store } = repository;
  const first = await repository.list();
  const all = await readBackups(repository, first.manifests);
  const originals = all.filter(({ isCopy }) => !isCopy);
  const latest = originals.at(-1);
  if (latest === undefined) return { backups: [], packs: 0, running: undefined };
  const old = chooseOldBackups(repository, originals, keep, keepDaily);
  const kept = all.filter((backup) => !old.includes(backup));
  const files = await store.list(packDirectory);
  // Older backups must not be deleted if the latest one cannot be restored.
  requirePacks(files, latest.packs);
  const unused = await findUnusedPacks(repository, [...files.keys()], { old, kept });

  const backups = old.map(({ name }) => name);
  for (const name of backups) {
    await store.remove(manifestPath(name));
    if (first.begun.includes(name)) await store.remove(inProgressMarkerPath(name));
  }

  const { begun, manifests } = await relistBackups(repository, kept);
  const recent = begun.filter((name) => Date.now() - parseStartTime(name) < backupDurationMsMax);
  // A complete backup may still have its in-progress marker file, if its credentials lacked
  // permission to delete files.
  const running = recent.find((name) => !manifests.includes(name));
  if (running !== undefined) return { backups, packs: 0, running };
  for (const name of begun)
    if (!recent.includes(name)) await store.remove(inProgressMarkerPath(name));

  const last = await relistBackups(repository, kept);
  const added = last.manifests.filter((name) => !kept.some((backup) => backup.name === name));
  const shared = collectPackNames(await readBackups(repository, added));
  const removed = unused.filter((name) => !shared.has(name));
  for (const name of removed) await store.remove(`${packDirectory}/${name}`);
  return { backups, packs: removed.length, running: undefined };
}

/** Chooses the backups to delete. None is deleted in favour of another cluster's backup (D220). */
function chooseOldBackups(
  repository: BackupRepository,
  originals: readonly ListedBackup[],
  keep: number,
  keepDaily: number,
): readonly ListedBackup[] {
  const own = originals.filter(({ isForeign }) => !isForeign);
  const listRetained = (backups: readonly ListedBackup[]): readonly ListedBackup[] => {
    // Days (in UTC) without a backup are not counted, so an outage expires no backup (D361).
    const lastByDay = new Map(
      backups.map((backup) => [Math.floor(backup.takenMs / dayMs), backup]),
    );
    return [...backups.slice(-keep), ...[...lastByDay.values()].reverse().slice(0, keepDaily)];
  };
  // A damaged or inconsistent backup must not displace a sound one.
  const retained = new Set([own, own.filter(({ isSound }) => isSound)].flatMap(listRetained));
  const old = own.filter((backup) => !retained.has(backup));
  // Change numbers cannot prove that two clusters are the same, so one such backup always stays.
  const unproven = own.findLast(({ hasIdentity }) => !hasIdentity);
  const warn = ({ name }: ListedBackup, reason: string): void => {
    repository.warn(
      `warning: backup ${name} is kept, because ${reason}: remove ${manifestPath(name)} if you no longer need it`,
    );
  };
  for (const backup of originals)
    if (backup.isForeign) warn(backup, 'the latest backup is from another cluster');
  if (unproven !== undefined && old.includes(unproven))
    warn(unproven, 'it is the last one without a cluster identity');
  return old.filter((backup) => backup !== unproven);
}

async function readBackups(
  repository: BackupRepository,
  names: readonly string[],
): Promise<readonly ListedBackup[]> {
  const backups: ListedBackup[] = [];
  const damaged = new Set<string>();
  let latest: Manifest | undefined;
  // The latest manifest is read first, so that the slots of the others need not stay in memory.
  for (const name of names.toReversed()) {
    const manifest = await repository.readListedManifest(name);
    const { id, identity, takenMs, packs } = manifest;
    const isCopy = id !== name;
    if (!isCopy) latest ??= manifest;
    const isForeign = latest !== undefined && !isSameCluster(manifest, latest);
    const isSound = manifest.isConsistent && !damaged.has(name);
    for (const earlier of manifest.damagedBackups ?? []) damaged.add(earlier);
    backups.push({
      name,
      takenMs,
      isCopy,
      isSound,
      hasIdentity: identity !== undefined,
      isForeign,
      packs,
    });
  }
  return backups.reverse();
}

function collectPackNames(backups: readonly ListedBackup[]): ReadonlySet<string> {
  return new Set(backups.flatMap(({ packs }) => packs.map(({ sha256 }) => sha256)));
}

/** Returns the files in `data/` that Quorate has written and that no retained backup references. */
async function findUnusedPacks(
  { store }: BackupRepository,
  files: readonly string[],
  { old, kept }: Readonly<Record<'old' | 'kept', readonly ListedBackup[]>>,
): Promise<readonly string[]> {
  const [used, freed] = [collectPackNames(kept), collectPackNames(old)];
  const unused: string[] = [];
  for (const name of files) {
    if (used.has(name) || !isPackName(stripTemporarySuffix(name))) continue;
    // Other tools also name files by their SHA-256, so an unreferenced file is deleted only if it
    // looks like a pack.
    if (
      freed.has(name) ||
      name !== stripTemporarySuffix(name) ||
      (await hasPackHeader(store, name))
    )
      unused.push(name);
  }
  return unused;
}

/**
 * Lists the backups again. Rejects if a retained backup is missing, because the listing may then
 * lack others as well.
 */
async function relistBackups(
  repository: BackupRepository,
  kept: readonly ListedBackup[],
): Promise<BackupListing> {
  const listing = await repository.list();
  const lost = kept.find(({ name }) => !listing.manifests.includes(name));
  if (lost === undefined) return listing;
  throw new Unhealthy(
    `${repository.store.name} has stopped listing backup ${lost.name}, so no data files were removed: repeat this command ` +
      'when no other prune is running',
  );
}
