/**
 * Drops root's privileges to those of a directory's owner. Only commands call this module, because
 * a library must not change the user of its process.
 *
 * Invariant: a directory that its owner could use before a command is still usable after it.
 * Root never calls `chown`, which could follow a link that the owner has planted.
 *
 * Example: `sudo quorate backup create /backups` finds that user 10001 owns the backups there. It
 * reads its certificates, becomes user 10001, and writes files that the next scheduled backup can read.
 */
import fs, { type Stats } from 'node:fs';
import { userInfo } from 'node:os';
import { dirname, join, relative, resolve } from 'node:path';
import { UsageError } from '../runtime/command-errors.js';
import { messageOf } from '../runtime/errors.js';
import { retainFile } from '../runtime/retained-files.js';
import { shellQuote } from './shell-quote.js';

export interface OwnerRequest {
  /** The directory that the command writes into. If it is missing, its nearest existing parent decides. */
  readonly directory: string;
  /** Matches the names of Quorate's own entries in the directory. Other entries are ignored. */
  readonly ownNames?: RegExp;
  /** The credentials that the command reads later. Those that the owner cannot read are kept in memory. */
  readonly credentialFiles?: readonly string[];
  /** The files of the installation that the command loads later. The owner must be able to read them. */
  readonly programFiles?: readonly string[];
  /** True if the command starts other processes, which get neither retained files nor descriptors. */
  readonly startsProcesses?: boolean;
  /** True if the command calls `becomeOwner` again, so that only its effective user may change now. */
  readonly hasNextDirectory?: boolean;
  readonly warn: (line: string) => void;
}

interface User {
  readonly uid: number;
  readonly gid: number;
  /** The supplementary groups. */
  readonly groups: readonly number[];
}

/** Node.js has these functions on every system but Windows, and its types omit `initgroups`. */
const posix = process as Required<NodeJS.Process> & {
  initgroups(user: number, extraGroup: number): void;
};

/** These are the permission bits of one class of users in a file's mode. */
const permission = { read: 0o4, all: 0o7 } as const;
const groupWriteBit = 0o020;
const stickyBit = 0o1000;
const setGroupIdBit = 0o2000;

/**
 * If the process runs as root and the directory is another user's, makes it run as that user.
 * Returns the path by which the process must reach the directory from now on. Throws UsageError,
 * before anything is written, if the process cannot work as that user.
 */
export function becomeOwner(request: OwnerRequest): string {
  const { directory, ownNames, warn } = request;
  if (process.getuid?.() !== 0) return directory;
  if (posix.geteuid() !== 0) assumeUser({ uid: 0, gid: posix.getgid(), groups: [] });
  const place = inspectDirectory(directory, ownNames);
  if (place === undefined) return directory;
  const dataOwner = place.entries.find(({ stats }) => stats.uid !== 0)?.stats;
  const { uid, gid } = dataOwner ?? place.stats;
  if (uid === 0) return directory;
  const refuse = (reason: string, remedy = `run the command as user ${uid}`): never => {
    throw new UsageError(
      `${place.path} is used by user ${uid}, ${reason}. Nothing was changed: ${remedy}`,
    );
  };
  const root = { uid: 0, gid: posix.getegid(), groups: posix.getgroups() };
  let owner: User;
  try {
    owner = lookUpUser(uid, gid, place.stats, root);
  } catch (error) {
    // A container without capabilities runs as root on such a volume, and creates all of its files.
    if (dataOwner === undefined || findUnusableEntry(place, { uid, gid, groups: [] }) !== undefined)
      return directory;
    return refuse(`and this process may not become that user (${messageOf(error)})`);
  }
  // Root keeps working where it has worked before, because the owner could not read its files.
  const unusable = findUnusableEntry(place, owner);
  if (unusable !== undefined) {
    warn(
      `running as root, because user ${uid} cannot use ${unusable}. If that user needs the ` +
        `directory, run chown -R ${uid} ${shellQuote(place.path)} after this command`,
    );
    return directory;
  }
  const { credentialFiles = [], programFiles = [], startsProcesses = false } = request;
  const credentials = credentialFiles.filter((path) => findOpenError(path) === undefined);
  assumeUser(owner);
  const closed = [place.path, ...credentials, ...programFiles].filter(findOpenError);
  assumeUser(root);
  const missed = startsProcesses ? closed[0] : programFiles.find((path) => closed.includes(path));
  if (missed !== undefined)
    refuse(`who cannot read ${missed}`, 'let that user read it and enter its parent directories');
  const retained = credentials.filter((path) => closed.includes(path));
  for (const path of retained) retainFile(path, fs.readFileSync(path, 'utf8'));
  if (retained.length > 0)
    warn(
      `running as user ${uid}, who cannot read ${retained.join(', ')}: a renewed certificate needs a restart`,
    );
  // With systemd's DynamicUser, only root may enter the parent directory. A descriptor leads past it.
  const path = closed.includes(place.path)
    ? join(`/proc/self/fd/${fs.openSync(place.path, 'r')}`, relative(place.path, directory))
    : directory;
  if (request.hasNextDirectory === true) assumeUser(owner);
  else dropPrivileges(owner);
  return path;
}

/**
 * Prepares a process that is not root for a directory that it may share with another such user. Returns
 * true if new files must be readable and writable for their group, through which that user reaches them.
 */
export function shareWithOwner({ directory, ownNames, warn }: OwnerRequest): boolean {
  const ownUid = process.geteuid?.() ?? 0;
  const place = ownUid === 0 ? undefined : inspectDirectory(directory, ownNames);
  if (place?.path !== resolve(directory)) return false;
  const other = [place, ...place.entries].find(({ stats }) => ![0, ownUid].includes(stats.uid));
  const isGroupWritable = ({ stats }: Entry): boolean => (stats.mode & groupWriteBit) !== 0;
  const { mode, gid } = place.stats;
  const mayShare =
    isGroupWritable(place) && ((mode & setGroupIdBit) !== 0 || gid === posix.getegid());
  // A sole user's backups stay private until an operator has opened them to the group.
  if (mayShare && (other !== undefined || place.entries.some(isGroupWritable))) {
    process.umask(0o007);
    return true;
  }
  if (other === undefined) return false;
  warn(
    `user ${other.stats.uid} owns ${other.path}, and cannot read the files that this command writes: ` +
      `run it as that user or as root, or share the directory with chmod g+ws ${shellQuote(directory)}`,
  );
  return false;
}

/**
 * If `error` comes from a file of another user in the directory, returns an error that names the file
 * and the remedy. RocksDB's own message names neither. Any other error is returned unchanged.
 */
export function explainForeignFile(error: unknown, directory: string, ownNames: RegExp): unknown {
  if (!/permission denied/i.test(messageOf(error))) return error;
  const place = inspectDirectory(directory, ownNames);
  const uid = process.geteuid?.();
  if (place === undefined || uid === undefined) return error;
  const path = findUnusableEntry(place, { uid, gid: posix.getegid(), groups: posix.getgroups() });
  if (path === undefined) return error;
  return new UsageError(
    `user ${uid} has no permission to use ${path}: as root, run chown -R ${uid} ` +
      `${shellQuote(fs.realpathSync(place.path))}, and then try again`,
    { cause: error },
  );
}

interface Entry {
  readonly path: string;
  readonly stats: Stats;
}

/** An existing directory, and those of its entries that are Quorate's. */
interface Place extends Entry {
  readonly entries: readonly Entry[];
}

/** Returns undefined if the path is invalid, which the command reports, or lies below a place like /tmp. */
function inspectDirectory(directory: string, ownNames: RegExp | undefined): Place | undefined {
  let path = resolve(directory);
  while (!fs.existsSync(path)) path = dirname(path);
  const stats = fs.statSync(path);
  const isNew = path !== resolve(directory);
  if (!stats.isDirectory() || (isNew && (stats.mode & stickyBit) !== 0)) return undefined;
  // The entries of a parent are not the command's, unless the parent is the data directory of instance 1.
  const hasOwnEntries = !isNew || ownNames?.test(relative(path, directory)) === true;
  const isOwn = (name: string): boolean => hasOwnEntries && ownNames?.test(name) === true;
  return { path, stats, entries: listEntries(path, isOwn) };
}

/** Lists a directory without following links. A directory that the process cannot open counts as empty. */
function listEntries(directory: string, isWanted: (name: string) => boolean): readonly Entry[] {
  if (findOpenError(directory) !== undefined) return [];
  return fs
    .readdirSync(directory)
    .filter(isWanted)
    .flatMap((name) => {
      const path = join(directory, name);
      // A running service may have removed the entry since the listing.
      const stats = fs.lstatSync(path, { throwIfNoEntry: false });
      return stats === undefined ? [] : [{ path, stats }];
    });
}

/** Finds a file of another user that `user` cannot read, or such a directory that `user` cannot change. */
function findUnusableEntry(place: Place, user: User): string | undefined {
  const isUsable = ({ stats }: Entry): boolean => {
    const needed = stats.isDirectory() ? permission.all : permission.read;
    const isInGroup = stats.gid === user.gid || user.groups.includes(stats.gid);
    return stats.uid === user.uid || ((stats.mode >> (isInGroup ? 3 : 0)) & needed) === needed;
  };
  const search = (entries: readonly Entry[]): string | undefined => {
    for (const entry of entries) {
      if (!isUsable(entry)) return entry.path;
      if (!entry.stats.isDirectory()) continue;
      // A mount point has a `lost+found`, which is always root's.
      const found = search(listEntries(entry.path, (name) => name !== 'lost+found'));
      if (found !== undefined) return found;
    }
    return undefined;
  };
  return isUsable(place) ? search(place.entries) : place.path;
}

/** Finds the groups of a user. Throws if the process may not become that user. It is root again afterwards. */
function lookUpUser(uid: number, fileGid: number, directory: Stats, root: User): User {
  // Kubernetes' fsGroup lets a user write through the directory's group, which no group file lists.
  const isShared = directory.uid !== uid && (directory.mode & groupWriteBit) !== 0;
  const shared = isShared ? [directory.gid] : [];
  assumeUser(root);
  try {
    assumeUser({ uid, gid: fileGid, groups: [] });
    const gid = findPrimaryGroup();
    if (gid === undefined) return { uid, gid: fileGid, groups: shared };
    posix.seteuid(0);
    posix.initgroups(uid, gid);
    return { uid, gid, groups: [...posix.getgroups(), ...shared] };
  } finally {
    assumeUser(root);
  }
}

/** Returns undefined if the effective user has no passwd entry, as with DynamicUser or in a container. */
function findPrimaryGroup(): number | undefined {
  try {
    return userInfo().gid;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ERR_SYSTEM_ERROR') return undefined;
    throw error;
  }
}

/** Changes the effective user and the groups. The real user stays root, so the change can be undone. */
function assumeUser({ uid, gid, groups }: User): void {
  posix.seteuid(0);
  posix.setgroups(groups);
  posix.setegid(gid);
  posix.seteuid(uid);
}

function dropPrivileges({ uid, gid, groups }: User): void {
  posix.setgroups(groups);
  posix.setgid(gid);
  posix.setuid(uid);
}

/** Tries to open a file or directory. `access` would not do, because it checks the real user. */
function findOpenError(path: string): unknown {
  try {
    fs.closeSync(fs.openSync(path, 'r'));
    return undefined;
  } catch (error) {
    return error;
  }
}
