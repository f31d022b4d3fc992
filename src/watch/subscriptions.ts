/** Groups the watchers of a node by the keys that they follow, and indexes the groups. */
import { formatKeys, KeyFilter } from './key-filter.js';
import { PrefixTree } from '../shard/history/prefix-tree.js';
import type { WatchedKeys } from './watch-types.js';

/** All watchers of the same key or prefix. They share its events. */
export interface Subscription<T> extends WatchedKeys {
  readonly members: Set<T>;
  /** The first version of the node's filter that matches these keys. */
  readonly filterVersion: number;
}

export class Subscriptions<T> {
  readonly tree = new PrefixTree<Subscription<T>>();
  /** The same keys, in the form that other nodes receive. */
  readonly filter: KeyFilter;
  private readonly byName = new Map<string, Subscription<T>>();

  constructor(firstFilterId: number) {
    this.filter = new KeyFilter(firstFilterId);
  }

  /** Returns the subscription of these keys. The caller must add a member to it at once. */
  getOrCreate(wanted: WatchedKeys): Subscription<T> {
    const name = formatKeys(wanted);
    const known = this.byName.get(name);
    if (known !== undefined) return known;
    // Copy the key, because it aliases the receive buffer.
    const keys = { ...wanted, key: new Uint8Array(wanted.key) };
    const subscription = { ...keys, members: new Set<T>(), filterVersion: this.filter.add(keys) };
    this.byName.set(name, subscription);
    this.tree.add(subscription, subscription);
    return subscription;
  }

  removeMember(subscription: Subscription<T>, member: T): void {
    subscription.members.delete(member);
    if (subscription.members.size > 0) return;
    this.byName.delete(formatKeys(subscription));
    this.tree.delete(subscription, subscription);
    this.filter.remove(subscription);
  }
}
