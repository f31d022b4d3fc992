/**
 * Checks the replies of one watch, across its connections, against the change log.
 *
 * The exact start of a watch is unknown, so each key has a set of versions that the watcher may
 * hold. Every event must be the next change after one of them. For example, if a key had versions 3
 * and 4 while the watch began, its first event must be change 4 or 5.
 */
import { KeyEventKind, type KeyEvent, type KeyValueMessage } from '../../../proto/messages.js';
import type { WatchReply } from '../../../src/watch/watch-types.js';
import { toText, type ChangeLog, type LoggedEntry } from './change-log.js';

export interface WatchedNames {
  readonly key: string;
  readonly prefix: boolean;
  readonly keysOnly: boolean;
}

export class Replay {
  /** The latest token, or undefined while the watch has no position. */
  token: Uint8Array | undefined;
  /** The latest token of an unfinished listing. */
  listingToken: Uint8Array | undefined;
  /** The greatest listed key. Further events up to it are changes. */
  private lastListed = '';
  private readonly log: ChangeLog;
  private readonly keys: WatchedNames;
  /** The moments of the change log between which the watch began. */
  private start = { from: 0, to: 0 };
  /** The keys that were listed so far, until SYNCED. Undefined for a watch from now. */
  private listed: Map<string, KeyValueMessage> | undefined;
  private readonly versions = new Map<string, readonly number[]>();
  /** The fragments that wait for a token. */
  private held: KeyEvent[] = [];

  constructor(log: ChangeLog, keys: WatchedNames) {
    this.log = log;
    this.keys = keys;
  }

  /** Called when the watch is opened without a token, or is reset. */
  restart(current: boolean): void {
    this.token = undefined;
    this.listingToken = undefined;
    this.lastListed = '';
    this.start = { from: this.log.now, to: this.log.now };
    this.listed = current ? new Map() : undefined;
    this.versions.clear();
    this.dropFragments();
  }

  dropFragments(): void {
    this.held = [];
  }

  /** Throws if the reply breaks a rule. */
  take({ events, resumeToken, listingToken }: WatchReply): void {
    if (events[0]?.kind === KeyEventKind.RESET) {
      this.restart(true);
      return;
    }
    this.held.push(...events);
    if ((resumeToken ?? listingToken) === undefined) return;
    if (this.token === undefined)
      this.takeBeginning(this.held.splice(0), resumeToken !== undefined);
    else this.takeChanges(this.held.splice(0));
    [this.token, this.listingToken] = [resumeToken, listingToken];
  }

  /** Describes a key whose latest change has not arrived, if there is one. */
  findMissing(): string | undefined {
    if (this.token === undefined) return 'it has no position';
    const key = this.log.keys.find(
      (each) =>
        this.matches(each) && !this.getVersions(each).includes(this.log.listChanges(each).length),
    );
    return key && `it holds ${this.describe(key)}`;
  }

  private takeBeginning(events: readonly KeyEvent[], isLast: boolean): void {
    const { listed, log, keys } = this;
    const kinds = events.filter(({ kv }) => !kv).map(({ kind }) => kind);
    const wanted = isLast && listed !== undefined ? [KeyEventKind.SYNCED] : [];
    if (String(kinds) !== String(wanted))
      throw new Error(`it begins with the kinds ${String(kinds)}`);
    for (const { kind, kv } of events) {
      if (!kv) continue;
      const key = toText(kv.key);
      const isPut = kind === KeyEventKind.PUT;
      const isInOrder = isPut
        ? kv.revision >= (listed?.get(key)?.revision ?? 0)
        : key <= this.lastListed;
      if (listed === undefined || !isInOrder || !this.matches(key))
        throw new Error(`it lists ${key} wrongly`);
      if (key > this.lastListed) this.lastListed = key;
      if (isPut) listed.set(key, kv);
      else listed.delete(key);
    }
    if (!isLast) return;
    this.start.to = log.now;
    if (listed === undefined) return;
    for (const key of new Set([
      ...log.keys.filter((each) => this.matches(each)),
      ...listed.keys(),
    ])) {
      const kv = listed.get(key);
      this.narrow(key, `the listing at revision ${kv?.revision}`, (version) =>
        log.isVisibleAs(key, version, kv, keys.keysOnly),
      );
    }
  }

  private takeChanges(events: readonly KeyEvent[]): void {
    const counts = new Map<LoggedEntry, number>();
    for (const { kind, kv } of events) {
      const key = toText(kv?.key);
      if (!kv || !this.matches(key))
        throw new Error(`it got an event of kind ${kind} for '${key}'`);
      const changes = this.log.listChanges(key);
      const before = this.narrow(
        key,
        `an event of kind ${kind} at revision ${kv.revision}`,
        (version) => this.log.isSameEvent(changes[version], kind, kv, this.keys.keysOnly),
      );
      this.versions.set(
        key,
        before.map((version) => version + 1),
      );
      const entry = changes[before[0] ?? 0]?.entry;
      if (entry !== undefined) counts.set(entry, (counts.get(entry) ?? 0) + 1);
    }
    for (const [{ id, changes }, count] of counts)
      if (changes.filter(({ name }) => this.matches(name)).length !== count)
        throw new Error(`a token follows ${count} events of ${id}, which are not all`);
    if (this.keys.prefix) for (const entry of counts.keys()) this.requireLaterPieces(entry, counts);
  }

  /** No token divides what a staged round writes on one shard. */
  private requireLaterPieces(
    { id, hasNextPiece, nextPiece }: LoggedEntry,
    received: ReadonlyMap<LoggedEntry, number>,
  ): void {
    if (!hasNextPiece || (nextPiece !== undefined && received.has(nextPiece))) return;
    if (nextPiece === undefined || nextPiece.changes.some(({ name }) => this.matches(name)))
      throw new Error(`a token follows ${id}, but not the next piece of its round`);
    this.requireLaterPieces(nextPiece, received);
  }

  /** Keeps the versions of a key that can explain what the watcher received. */
  private narrow(
    key: string,
    received: string,
    fits: (version: number) => boolean,
  ): readonly number[] {
    const versions = this.getVersions(key).filter(fits);
    if (versions.length === 0) throw new Error(`${received} does not fit ${this.describe(key)}`);
    this.versions.set(key, versions);
    return versions;
  }

  private getVersions(key: string): readonly number[] {
    return this.versions.get(key) ?? this.log.listVersions(key, this.start.from, this.start.to);
  }

  private describe(key: string): string {
    return `version ${this.getVersions(key).join(' or ')} of ${key}:${this.log.describe(key)}`;
  }

  private matches(key: string): boolean {
    return this.keys.prefix ? key.startsWith(this.keys.key) : key === this.keys.key;
  }
}
