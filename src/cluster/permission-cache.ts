/**
 * Caches the cluster's permissions (users, roles and tokens) on this node. The topology carries
 * only the version at which they last changed. A node with a metadata replica reads the permissions
 * from that replica, and other nodes fetch them. A partitioned node keeps using its last copy,
 * which is also saved in its data directory, until it hears of a newer version that it cannot get.
 */
import { join } from 'node:path';
import { emptyPermissions, type Permissions } from '../auth/permissions.js';
import { readCheckedJson, writeCheckedJson } from '../config/durable-file.js';
import { messageOf, unavailableError } from '../runtime/errors.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import { sleep } from '../runtime/waits.js';

const fetchRetryMs = 300;
/** An outdated copy is used for this long, so that an ordinary change fails no request. */
const outdatedMsMax = 3000;
const permissionsFileName = 'rights.json';

export interface PermissionCacheOptions {
  readonly clock: Clock;
  readonly log: Log;
  /** The permissions that an earlier run saved in the data directory. */
  readonly stored: Permissions | undefined;
  /** True if the cluster is to be created with permissions. Users are denied until it is known. */
  readonly areExpected?: boolean;
  /** Saves the permissions in the data directory. */
  readonly write: (rights: Permissions) => void;
  /** Returns the version of the permissions according to this node's topology. */
  readonly requiredVersion: () => number;
  /** Returns the other nodes that host the metadata group. */
  readonly listSources: () => readonly number[];
  /** Returns the other nodes that are connected to this one. Any of them may have the current copy. */
  readonly listPeers: () => readonly number[];
  /** Fetches the permissions from another node. Rejects with KvError. */
  readonly fetchPermissions: (node: number) => Promise<Permissions>;
}

export class PermissionCache {
  /** The cached permissions. Their version is 0 if they have never been changed or fetched. */
  known: Permissions;
  /** Called when the cached permissions change or become stale. */
  onChange: () => void = () => undefined;
  private readonly options: PermissionCacheOptions;
  /**
   * False until this node has loaded or fetched the permissions, or has seen that the cluster has
   * none.
   */
  private hasCopy: boolean;
  /** False until the copy has been current in this run. A restart must not renew the time limit. */
  private wasCurrent = false;
  private isOverdue = false;
  private cancelTimeLimit: Cancel | undefined;
  private fetchFailure = 'no node has answered';
  private isFetching = false;
  private closed = false;

  constructor(options: PermissionCacheOptions) {
    this.options = options;
    this.known = options.stored ?? emptyPermissions;
    this.hasCopy = options.stored !== undefined;
  }

  /**
   * True if the cluster has permissions, but this node has never had a copy of them. The node then
   * denies all users. Having seen the cluster before it had any permissions counts as having a
   * copy.
   */
  get areMissing(): boolean {
    return (
      !this.hasCopy && (this.options.areExpected === true || this.options.requiredVersion() > 0)
    );
  }

  /**
   * The permissions by which users are admitted. It is undefined if they are missing, or known to be
   * outdated for too long, because the change may have revoked a token.
   */
  get usable(): Permissions | undefined {
    const isExpired = this.isBehind && (this.isOverdue || !this.wasCurrent);
    return this.areMissing || isExpired ? undefined : this.known;
  }

  /** After a restart, the saved copy may instead be ahead of the saved topology. */
  private get isBehind(): boolean {
    return this.known.version < this.options.requiredVersion();
  }

  get isCurrent(): boolean {
    return this.known.version === this.options.requiredVersion();
  }

  /**
   * The up-to-date permissions, to be served to other nodes. Throws KvError while the cached copy
   * is stale.
   */
  get current(): Permissions {
    if (this.isCurrent) return this.known;
    throw unavailableError('this node does not have the latest permissions yet: ask another node', {
      retryAfterMs: 200,
    });
  }

  /**
   * Updates the cache if it is stale. Called after each topology change, with the permissions of
   * the local metadata replica if there is one.
   */
  refresh(local?: Permissions): void {
    if (this.isCurrent) {
      const wereRefused = this.areMissing || this.isOverdue;
      this.markCurrent();
      if (wereRefused) this.onChange();
      return;
    }
    if (local !== undefined) this.adopt(local);
    if (this.isBehind && !this.closed) this.startTimeLimit();
    if (!this.isCurrent && !this.isFetching) void this.fetchUntilCurrent();
    this.onChange();
  }

  close(): void {
    this.closed = true;
    this.cancelTimeLimit?.();
  }

  private markCurrent(): void {
    this.hasCopy = true;
    this.wasCurrent = true;
    this.isOverdue = false;
    this.cancelTimeLimit?.();
    this.cancelTimeLimit = undefined;
  }

  /** The limit has its own timer, because a fetch may hang. */
  private startTimeLimit(): void {
    const { clock, log } = this.options;
    this.cancelTimeLimit ??= clock.after(outdatedMsMax, () => {
      this.isOverdue = true;
      log(
        'warn',
        { reason: this.fetchFailure },
        'cannot fetch the changed permissions: refusing users until another node supplies them',
      );
      this.onChange();
    });
  }

  /**
   * Lists the nodes to ask, the connected ones first. Only the metadata group may take the copy back
   * to a lower version, because another node may merely lag behind.
   */
  private listCandidates(): readonly number[] {
    const members = this.options.listSources();
    if (!this.isBehind) return members;
    const peers = this.options.listPeers();
    return [...new Set([...members.filter((node) => peers.includes(node)), ...peers, ...members])];
  }

  /**
   * Adopts and saves the permissions if they have exactly the required version. Any other version
   * is stale, or predates a forced recovery of the metadata group.
   */
  private adopt(rights: Permissions): void {
    if (rights.version !== this.options.requiredVersion()) return;
    this.known = rights;
    this.markCurrent();
    this.options.write(rights);
    this.onChange();
  }

  private async fetchUntilCurrent(): Promise<void> {
    const { clock, fetchPermissions } = this.options;
    this.isFetching = true;
    for (let attempt = 0; !this.isCurrent && !this.closed; attempt++) {
      const all = this.listCandidates();
      const node = all[attempt % Math.max(1, all.length)];
      let reason = 'no node with the metadata group is known';
      try {
        if (node !== undefined) {
          this.adopt(await fetchPermissions(node));
          reason = `node ${node} does not have them yet`;
        }
      } catch (error) {
        reason = messageOf(error);
      }
      if (this.isCurrent) break;
      this.fetchFailure = reason;
      await sleep(clock, fetchRetryMs);
    }
    this.isFetching = false;
  }
}

/**
 * Reads the saved permissions. Returns undefined if the file is missing or unreadable, in which
 * case they are fetched from other nodes.
 */
export function readPermissionsFile(directory: string): Permissions | undefined {
  try {
    return JSON.parse(readCheckedJson(join(directory, permissionsFileName))) as Permissions;
  } catch {
    return undefined;
  }
}

/** Durably saves the permissions in the data directory. Throws if the directory is not writable. */
export function writePermissionsFile(directory: string, rights: Permissions): void {
  writeCheckedJson(join(directory, permissionsFileName), JSON.stringify(rights), 0o600);
}
