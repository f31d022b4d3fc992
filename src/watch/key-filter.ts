/**
 * The union of all keys that a node's watchers follow. Other nodes hold a copy, so that they send
 * only events that someone wants.
 *
 * The filter is an append-only list, and a request carries only the part that its receiver lacks.
 * Keys without a watcher stay until `compact` starts a new list.
 */
import type { FilterUpdate } from '../../proto/messages.js';
import { asBuffer } from '../runtime/bytes.js';
import { PrefixTree } from '../shard/history/prefix-tree.js';
import type { WatchedKeys } from './watch-types.js';

/** A longer key is sent as a prefix of this length, which keeps a full filter below 1.5 MiB. */
const filterKeyBytesMax = 128;

/** Selects the events that one node wants. */
export interface EventFilter {
  readonly tree: Pick<PrefixTree<Pick<WatchedKeys, 'keysOnly'>>, 'matches' | 'some'>;
  /** Increases whenever keys are added to the filter. */
  readonly version: number;
}

interface FilterItem {
  readonly keys: WatchedKeys;
  readonly version: number;
  users: number;
}

export class KeyFilter {
  version = 0;
  private id: number;
  private list: WatchedKeys[] = [];
  private readonly items = new Map<string, FilterItem>();
  /** For each other node, the number of list items that it has been sent. */
  private readonly sent = new Map<number, { length: number }>();

  /** `firstId` must exceed the ids that the node used before it restarted. */
  constructor(firstId: number) {
    this.id = firstId;
  }

  /** Adds a subscription's keys, and returns the first filter version that includes them. */
  add(watched: WatchedKeys): number {
    const keys = shorten(watched);
    const name = formatKeys(keys);
    let item = this.items.get(name);
    if (item === undefined) {
      item = { keys, version: ++this.version, users: 0 };
      this.items.set(name, item);
      this.list.push(keys);
    }
    item.users++;
    return item.version;
  }

  remove(watched: WatchedKeys): void {
    const item = this.items.get(formatKeys(shorten(watched)));
    if (item !== undefined) item.users--;
  }

  /** Drops the keys that have no watcher. */
  compact(): void {
    for (const [name, { users }] of this.items) if (users === 0) this.items.delete(name);
    if (this.items.size === this.list.length) return;
    this.list = Array.from(this.items.values(), ({ keys }) => keys);
    this.id++;
    this.sent.clear();
  }

  /**
   * Returns the part of the list that `node` has not been sent, so that the reads of many shards
   * carry it only once. Call `onRefused` if the node lacks the part before it.
   */
  takeUpdate(node: number): { readonly update: FilterUpdate; readonly onRefused: () => void } {
    const sent = this.sent.get(node) ?? { length: 0 };
    const offset = sent.length;
    sent.length = this.list.length;
    this.sent.set(node, sent);
    return {
      update: { id: this.id, version: this.version, offset, added: this.list.slice(offset) },
      onRefused: () => {
        // Resend the whole list next time, unless another refused read has already caused that.
        if (this.sent.get(node) === sent) this.sent.delete(node);
      },
    };
  }
}

interface FilterCopy {
  readonly id: number;
  readonly tree: PrefixTree<WatchedKeys>;
  length: number;
}

/** The copies that this node holds of the filters of other nodes, at most one for each. */
export class FilterCopies {
  private readonly copies = new Map<number, FilterCopy>();

  /** Applies an update. Returns undefined if it continues a list that this node does not have. */
  update(node: number, { id, version, offset, added }: FilterUpdate): EventFilter | undefined {
    if (offset === 0) this.copies.set(node, { id, tree: new PrefixTree(), length: 0 });
    const copy = this.copies.get(node);
    if (copy?.id !== id || copy.length < offset) return undefined;
    for (const { key, prefix, keysOnly } of added.slice(copy.length - offset)) {
      const keys = { key: new Uint8Array(key), prefix, keysOnly };
      copy.tree.add(keys, keys);
      copy.length++;
    }
    return { tree: copy.tree, version };
  }
}

function shorten(keys: WatchedKeys): WatchedKeys {
  const { key, keysOnly } = keys;
  if (key.length <= filterKeyBytesMax) return keys;
  return { key: key.slice(0, filterKeyBytesMax), prefix: true, keysOnly };
}

export function formatKeys({ key, prefix, keysOnly }: WatchedKeys): string {
  return `${Number(prefix)}${Number(keysOnly)}${asBuffer(key).toString('latin1')}`;
}
