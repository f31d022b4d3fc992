/**
 * A radix tree that finds everyone who watches a key, or one of its prefixes. A lookup costs at most
 * the length of the key, however many items the tree holds.
 */

/** The keys that a watch follows: one key, or all keys that start with `key`. */
export interface WatchedKeys {
  readonly key: Uint8Array;
  readonly prefix: boolean;
  readonly keysOnly: boolean;
}

type Pattern = Pick<WatchedKeys, 'key' | 'prefix'>;

class TreeNode<T> {
  /** The bytes between the parent and this node. */
  label: Uint8Array;
  /** The children, by the first byte of their labels. */
  children: Map<number, TreeNode<T>> | undefined;
  keyItems: Set<T> | undefined;
  prefixItems: Set<T> | undefined;

  constructor(label: Uint8Array) {
    this.label = label;
  }

  setChild(child: TreeNode<T>): TreeNode<T> {
    (this.children ??= new Map()).set(child.label[0] ?? 0, child);
    return child;
  }
}

export class PrefixTree<T> {
  private readonly root = new TreeNode<T>(new Uint8Array());

  /** Adds an item. The tree keeps a reference to the key's bytes. */
  add({ key, prefix }: Pattern, item: T): void {
    let node = this.root;
    for (let at = 0; at < key.length; at += node.label.length) {
      const child = node.children?.get(key[at] ?? 0);
      const shared = child === undefined ? 0 : countSharedBytes(child.label, key, at);
      if (child === undefined) node = node.setChild(new TreeNode(key.subarray(at)));
      else if (shared === child.label.length) node = child;
      else {
        node = node.setChild(new TreeNode(child.label.subarray(0, shared)));
        child.label = child.label.subarray(shared);
        node.setChild(child);
      }
    }
    (prefix ? (node.prefixItems ??= new Set()) : (node.keyItems ??= new Set())).add(item);
  }

  /** Removes an item that was added with this pattern, and the nodes that only it needed. */
  delete({ key, prefix }: Pattern, item: T): void {
    const path = [this.root];
    for (let at = 0; at < key.length;) {
      const child = path.at(-1)?.children?.get(key[at] ?? 0);
      if (child === undefined) return;
      path.push(child);
      at += child.label.length;
    }
    (prefix ? path.at(-1)?.prefixItems : path.at(-1)?.keyItems)?.delete(item);
    for (let node = path.pop(); node !== undefined; node = path.pop()) {
      const parent = path.at(-1);
      if (parent === undefined || hasItems(node.keyItems) || hasItems(node.prefixItems)) return;
      const [only, second] = node.children?.values() ?? [];
      if (second !== undefined) return;
      if (only === undefined) parent.children?.delete(node.label[0] ?? 0);
      else {
        only.label = new Uint8Array(Buffer.concat([node.label, only.label]));
        parent.setChild(only);
      }
    }
  }

  /** Calls `test` for the items that match the key until it returns true, and tells if it did. */
  some(key: Uint8Array, test: (item: T) => boolean): boolean {
    let node = this.root;
    for (let at = 0; ; at += node.label.length) {
      if (someItem(node.prefixItems, test)) return true;
      if (at === key.length) return someItem(node.keyItems, test);
      const child = node.children?.get(key[at] ?? 0);
      if (child === undefined || countSharedBytes(child.label, key, at) < child.label.length)
        return false;
      node = child;
    }
  }

  matches(key: Uint8Array): boolean {
    return this.some(key, acceptAny);
  }
}

const acceptAny = (): boolean => true;

function hasItems(items: ReadonlySet<unknown> | undefined): boolean {
  return items !== undefined && items.size > 0;
}

function someItem<T>(items: ReadonlySet<T> | undefined, test: (item: T) => boolean): boolean {
  if (items !== undefined) for (const item of items) if (test(item)) return true;
  return false;
}

function countSharedBytes(label: Uint8Array, key: Uint8Array, from: number): number {
  let count = 0;
  while (count < label.length && label[count] === key[from + count]) count++;
  return count;
}
