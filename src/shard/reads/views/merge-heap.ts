/** A binary heap for a k-way merge. It orders sorted sources by the next key of each. */
export class MergeHeap<S> {
  private readonly entries: { readonly source: S; readonly key: Uint8Array }[] = [];
  private readonly direction: number;

  constructor(reverse: boolean) {
    this.direction = reverse ? -1 : 1;
  }

  push(source: S, key: Uint8Array): void {
    const { entries } = this;
    let at = entries.length;
    while (at > 0) {
      const parent = entries[(at - 1) >> 1];
      if (parent === undefined || !this.precedes(key, parent.key)) break;
      entries[at] = parent;
      at = (at - 1) >> 1;
    }
    entries[at] = { source, key };
  }

  /** Removes and returns the source whose key comes first. */
  pop(): S | undefined {
    const { entries } = this;
    const [first] = entries;
    const last = entries.pop();
    if (last === undefined || last === first) return first?.source;
    let at = 0;
    for (;;) {
      const [left, right] = [entries[2 * at + 1], entries[2 * at + 2]];
      const child = left && right && this.precedes(right.key, left.key) ? right : left;
      if (child === undefined || !this.precedes(child.key, last.key)) break;
      entries[at] = child;
      at = 2 * at + (child === left ? 1 : 2);
    }
    entries[at] = last;
    return first?.source;
  }

  get isEmpty(): boolean {
    return this.entries.length === 0;
  }

  /** Compares in JavaScript, because a call of `Buffer.compare` costs more than a short key's loop. */
  private precedes(a: Uint8Array, b: Uint8Array): boolean {
    let at = 0;
    while (at < a.length && at < b.length && a[at] === b[at]) at++;
    return ((a[at] ?? -1) - (b[at] ?? -1)) * this.direction < 0;
  }
}
