/**
 * Every change of every key in a simulated cluster, as the replicas apply them. Watches, ranges and
 * leases are checked against it. It fails the run if two replicas derive different events from one
 * log entry, or if a key's events are out of order.
 */
import { KeyEventKind, type KeyValueMessage } from '../../../proto/messages.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { readStringLength } from '../../../src/shard/values/string/chunk-codec.js';
import type { EventBatch } from '../../../src/shard/history/event-batch.js';
import type { EventHistory } from '../../../src/shard/history/event-history.js';
import {
  decodeEvents,
  isKeyChange,
  type EntryEvents,
  type KeyChange,
} from '../../../src/shard/history/shard-event.js';
import type { NodeWorld, SimNode } from '../node/sim-node.js';

export interface Change extends KeyChange {
  readonly name: string;
  readonly entry: LoggedEntry;
}

export interface LoggedEntry {
  /** The shard and the log index. */
  readonly id: string;
  readonly shard: number;
  /** The time at which the first replica applied the entry. */
  readonly atMs: number;
  /** The number of entries that were logged before this one. */
  readonly sequence: number;
  readonly changes: Change[];
  readonly text: string;
  /** True if the entry applies a piece of a staged round, and its shard has a further one. */
  readonly hasNextPiece: boolean;
  /** The entry of that further piece, once a replica has applied it. */
  nextPiece?: LoggedEntry;
}

const eventKinds = {
  put: KeyEventKind.PUT,
  delete: KeyEventKind.DELETE,
  expired: KeyEventKind.EXPIRED,
};

export const toText = (bytes: Uint8Array | undefined): string =>
  Buffer.from(bytes ?? '').toString();

export class ChangeLog {
  private readonly world: NodeWorld;
  private readonly entries = new Map<string, LoggedEntry>();
  private readonly latestPieces = new Map<string, LoggedEntry>();
  private readonly changesByKey = new Map<string, Change[]>();
  private readonly seenStrings = new Map<Change, string>();

  constructor(world: NodeWorld) {
    this.world = world;
  }

  /** The present moment, as the number of entries so far. */
  get now(): number {
    return this.entries.size;
  }

  get keys(): readonly string[] {
    return [...this.changesByKey.keys()];
  }

  listChanges(key: string): readonly Change[] {
    return this.changesByKey.get(key) ?? [];
  }

  /** Returns whether a key has held a string in chunks that was then replaced or removed. */
  hasDroppedChunks(key: string): boolean {
    const ids = this.listChanges(key).map(({ type, value }) =>
      type === 'string' ? value.subarray(0, collectionIdBytes).join() : '',
    );
    return ids.some((id) => id !== '' && id !== ids.at(-1));
  }

  /** Lists how many of its changes a key had at each moment from `from` to `to`. */
  listVersions(key: string, from: number, to: number): readonly number[] {
    const changes = this.listChanges(key);
    const count = (moment: number): number =>
      changes.findLastIndex(({ entry }) => entry.sequence < moment) + 1;
    const first = count(from);
    return Array.from({ length: count(to) - first + 1 }, (_, n) => first + n);
  }

  /** Returns whether a read of a key's version may find `kv`. Expired keys are hidden before their event. */
  isVisibleAs(
    key: string,
    version: number,
    kv: KeyValueMessage | undefined,
    keysOnly: boolean,
  ): boolean {
    const change = this.listChanges(key)[version - 1];
    if (kv === undefined) return change?.kind !== 'put' || change.expiresAtMs > 0;
    return this.isSameEvent(change, KeyEventKind.PUT, kv, keysOnly);
  }

  /** Returns whether an event that a client received describes `change`. */
  isSameEvent(
    change: Change | undefined,
    kind: number,
    kv: KeyValueMessage,
    keysOnly: boolean,
  ): boolean {
    if (change === undefined || eventKinds[change.kind] !== kind) return false;
    if (change.revision !== kv.revision || change.expiresAtMs !== (kv.expiresAtMs ?? 0))
      return false;
    // Clients see a string in chunks as an ordinary one.
    const isChunked = change.type === 'string';
    if ((isChunked ? '' : (change.type ?? '')) !== (kv.type ?? '')) return false;
    if (keysOnly) return kv.value.length === 0;
    if (isChunked && change.kind === 'put') return this.isSameString(change, kv.value);
    return Buffer.compare(change.value, kv.value) === 0;
  }

  /** The event has only the string's length. All clients must see one value, which the model then checks. */
  private isSameString(change: Change, value: Uint8Array): boolean {
    const text = toText(value);
    if (!this.seenStrings.has(change)) {
      this.seenStrings.set(change, text);
      this.world.forms?.observeString(change.name, text);
    }
    return value.length === readStringLength(change.value) && text === this.seenStrings.get(change);
  }

  /** Describes a key's latest changes for a failure report. */
  describe(key: string): string {
    const lines = this.listChanges(key).map(
      ({ kind, revision, entry }, n) =>
        `\n  version ${n + 1}: ${kind} @${revision} in ${entry.id} at ${Math.round(entry.atMs)} ms`,
    );
    return lines.slice(-25).join('');
  }

  /** Follows all replicas of a process that has not applied anything yet. */
  follow({ port, life }: SimNode): void {
    port?.components.shards.onShardOpened(({ id, shard: { history } }) => {
      history.observe((entries) => {
        for (const entry of entries) this.add(id, entry);
      });
      const readUnpublished = spyOnBatches(history);
      life?.onEnd(() => {
        for (const entry of readUnpublished()) this.add(id, entry);
      });
    });
  }

  private add(shard: number, { index, events }: EntryEvents): void {
    const id = `shard ${shard} index ${index}`;
    // Final values depend on a replica's batches, so they may differ.
    const text = events
      .filter(({ kind }) => kind !== 'finalValue')
      .map((event) => (isKeyChange(event) ? describeChange(event) : event.kind))
      .join(', ');
    const known = this.entries.get(id);
    if (known !== undefined) {
      if (known.text !== text)
        this.world.fail(new Error(`${id} has ${known.text}, and on another replica ${text}`));
      return;
    }
    const piece = events.find((event) => event.kind === 'piece');
    const entry: LoggedEntry = {
      id,
      shard,
      text,
      atMs: this.world.timeline.now,
      sequence: this.now,
      changes: [],
      hasNextPiece: piece?.isLast === false,
    };
    this.entries.set(id, entry);
    if (piece !== undefined) {
      const name = `${shard} ${piece.round}`;
      const previous = this.latestPieces.get(name);
      if (previous !== undefined) previous.nextPiece = entry;
      this.latestPieces.set(name, entry);
    }
    if (this.world.trace.isRead) this.world.trace.line(`${id}: ${text.slice(0, 300)}`);
    for (const event of events.filter(isKeyChange))
      this.addChange({ ...event, name: toText(event.key), entry });
  }

  private addChange(change: Change): void {
    const { name, entry, revision, isNew } = change;
    const changes = this.changesByKey.get(name) ?? [];
    const last = changes.at(-1);
    this.changesByKey.set(name, changes);
    changes.push(change);
    entry.changes.push(change);
    if (revision < (last?.revision ?? 1) || isNew === (last?.kind === 'put'))
      this.world.fail(new Error(`${name} has events out of order:${this.describe(name)}`));
  }
}

function describeChange({ kind, key, revision, expiresAtMs, value }: KeyChange): string {
  return `${kind} ${toText(key)} @${revision} until ${expiresAtMs} (${value.length} bytes)`;
}

/**
 * Returns a reader of the batch that a replica has applied but not published. If the process dies
 * after writing that batch, and the other replicas get a snapshot, no replica ever publishes it.
 */
function spyOnBatches(history: EventHistory): () => readonly EntryEvents[] {
  const beginBatch = history.beginBatch.bind(history);
  let batch: EventBatch | undefined;
  history.beginBatch = () => (batch = beginBatch());
  return () => {
    const bytes = Buffer.from(batch?.writer.view() ?? '');
    return (batch?.entries ?? [])
      .filter(({ index }) => index > history.lastIndex)
      .map(({ index, from, to }) => ({ index, events: decodeEvents(bytes.subarray(from, to)) }));
  };
}
