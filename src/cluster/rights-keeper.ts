/**
 * The rights as this node knows them. The topology says at which map version they changed last. Nodes with a replica of
 * the metadata group have them from there, the others ask for them. A node that is cut off uses its last copy, which is
 * also in its data directory.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { emptyPermissions, type Permissions } from '../auth/permissions.js';
import { writeFileDurably } from '../config/durable-file.js';
import { KvError, messageOf } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';

const fetchRetryMs = 300;
/** Attempts in vain before the log names the problem: about 3 s. */
const attemptsBeforeWarning = 10;
const fileName = 'rights.json';

export interface PermissionCacheOptions {
  readonly clock: Clock;
  readonly log: Log;
  /** The copy of an earlier run. */
  readonly stored: Permissions | undefined;
  readonly write: (rights: Permissions) => void;
  /** Map version of the last change of the rights, as far as this node knows. */
  readonly requiredVersion: () => number;
  /** Client addresses of the nodes with the metadata group. */
  readonly addresses: () => readonly string[];
  /** Rejects with KvError. */
  readonly fetchPermissions: (address: string) => Promise<Permissions>;
}

export class PermissionCache {
  /** Version 0 while they were never changed, or are not known yet. */
  known: Permissions;
  /** Called with each change. */
  onChange: () => void = () => undefined;
  private readonly options: PermissionCacheOptions;
  /** False: this node has heard of rights, and never of what they are. */
  private hasCopy: boolean;
  private isFetching = false;
  private closed = false;

  constructor(options: PermissionCacheOptions) {
    this.options = options;
    this.known = options.stored ?? emptyPermissions;
    this.hasCopy = options.stored !== undefined;
  }

  /**
   * Rights were changed before this node came, and it has no copy: it refuses all users until it has one. Where it
   * has seen the cluster without any, that is its last copy.
   */
  get areMissing(): boolean {
    return !this.hasCopy && this.options.requiredVersion() > 0;
  }

  get isCurrent(): boolean {
    return this.known.version === this.options.requiredVersion();
  }

  /** For those who ask this node. Throws KvError while it has only an older copy. */
  get current(): Permissions {
    if (this.isCurrent) return this.known;
    throw new KvError('this node does not have the newest rights of users yet: ask another node', {
      ...{ code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 200 },
    });
  }

  /** Called after each change of the topology. `local`: the rights in this node's replica of the metadata group. */
  refresh(local?: Permissions): void {
    if (this.isCurrent) {
      this.hasCopy = true;
      return;
    }
    if (local !== undefined) this.adopt(local);
    if (!this.isCurrent && !this.isFetching) void this.fetchUntilCurrent();
    this.onChange();
  }

  close(): void {
    this.closed = true;
  }

  /** Others may be older, or from before a forced recovery of the metadata group. */
  private adopt(rights: Permissions): void {
    if (rights.version !== this.options.requiredVersion()) return;
    this.known = rights;
    this.hasCopy = true;
    this.options.write(rights);
    this.onChange();
  }

  private async fetchUntilCurrent(): Promise<void> {
    const { clock, log, addresses, fetchPermissions } = this.options;
    this.isFetching = true;
    for (let attempt = 0; !this.isCurrent && !this.closed; attempt++) {
      const all = addresses();
      const address = all[attempt % Math.max(1, all.length)];
      let reason = 'no node with the metadata group is known';
      try {
        if (address !== undefined) this.adopt(await fetchPermissions(address));
        reason = `${address ?? ''} does not have them yet`;
      } catch (error) {
        reason = messageOf(error);
      }
      if (this.isCurrent) break;
      if (attempt === attemptsBeforeWarning)
        log('warn', { reason }, 'cannot get the changed rights of users: the last copy is in use');
      await new Promise<void>((resolve) => {
        clock.after(fetchRetryMs, resolve);
      });
    }
    this.isFetching = false;
  }
}

/** Undefined when there is no copy, or none that can be read: then others are asked. */
export function readPermissionsFile(directory: string): Permissions | undefined {
  try {
    // Written by this program, whole or not at all.
    return JSON.parse(readFileSync(join(directory, fileName), 'utf8')) as Permissions;
  } catch {
    return undefined;
  }
}

/** Throws when the directory cannot be written. */
export function writePermissionsFile(directory: string, rights: Permissions): void {
  writeFileDurably(join(directory, fileName), JSON.stringify(rights), 0o600);
}
