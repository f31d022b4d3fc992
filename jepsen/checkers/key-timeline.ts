/**
 * Reconstructs the order of each key's changes for the watch checker, from the acknowledged writes
 * and from everything that watchers and reads have seen. A change that no client could have caused
 * is an anomaly.
 *
 * Every put has a unique value. Deletes and puts with a TTL name the revision that they replace, so
 * the history shows after which puts a key can be absent, even if outcomes are unknown.
 */
import { describeOperation, type Findings } from '../../src/testing/history/findings.js';
import type { Operation } from '../../src/testing/history/history.js';

/** A change of one key. It is a tuple, because a long history holds millions. */
export type Change = readonly [
  kind: 'put' | 'delete' | 'expired',
  key: string,
  revision: number,
  value?: number,
];

/** The `value` of a `change` operation. Its `output` is the new revision, or null if its condition failed. */
export type ChangeRequest =
  | { readonly kind: 'put'; readonly value: number }
  | { readonly kind: 'expiring put'; readonly value: number; readonly replaces: number }
  | { readonly kind: 'delete'; readonly replaces: number };

interface Entry {
  readonly change: Change;
  /** The change was not committed before this time. */
  earliestNs: number;
  /** The change was committed by this time. */
  latestNs: number;
}

/** An expiry comes before the put that finds the key expired, with which it shares a revision. */
const computeOrder = ([kind, , revision]: Change): number =>
  2 * revision + (kind === 'expired' ? 0 : 1);

export const describeChange = ([kind, key, revision, value]: Change): string =>
  `${kind} ${key}${value === undefined ? '' : ` = ${value}`} at revision ${revision}`;

/** The changes of one key in commit order. A position is an index into it; -1 is before the first. */
export class KeyTimeline {
  private readonly findings: Findings;
  private readonly entriesByOrder = new Map<number, Entry>();
  private entries: readonly Entry[] = [];
  /** The puts that may have been applied, by value. */
  private readonly puts = new Map<number, Operation>();
  private readonly expiringValues = new Set<number>();
  private readonly deletedRevisions = new Set<number>();
  private readonly revisionsReplacedWithTtl = new Set<number>();

  constructor(findings: Findings) {
    this.findings = findings;
  }

  addWrite(write: Operation): void {
    const { key, status, output, callNs, returnNs } = write;
    if (status === 'fail' || output === null) return;
    const request = write.value as ChangeRequest;
    if (request.kind === 'delete') this.deletedRevisions.add(request.replaces);
    else this.puts.set(request.value, write);
    if (request.kind === 'expiring put') {
      this.expiringValues.add(request.value);
      this.revisionsReplacedWithTtl.add(request.replaces);
    }
    if (typeof output !== 'number') return;
    const change: Change =
      request.kind === 'delete' ? ['delete', key, output] : ['put', key, output, request.value];
    const entry = this.addChange(change);
    entry.earliestNs = callNs;
    entry.latestNs = returnNs;
  }

  addChange(change: Change): Entry {
    const order = computeOrder(change);
    const entry = this.entriesByOrder.get(order) ?? { change, earliestNs: 0, latestNs: Infinity };
    this.entriesByOrder.set(order, entry);
    if (entry.change[0] !== change[0] || entry.change[3] !== change[3])
      this.report(change, `conflicts with ${describeChange(entry.change)}`);
    return entry;
  }

  /** Sorts the changes and checks that each was committed. Called after the last addition. */
  seal(): void {
    this.entries = [...this.entriesByOrder.values()].sort(
      (a, b) => computeOrder(a.change) - computeOrder(b.change),
    );
    this.entriesByOrder.clear();
    let previous: Entry | undefined;
    for (const entry of this.entries) {
      const [kind] = entry.change;
      if (kind === 'put') this.checkPut(entry);
      if (kind === 'delete' && !this.deletedRevisions.has(previous?.change[2] ?? NaN))
        this.report(entry.change, 'was not committed: no client deleted the previous revision');
      entry.earliestNs = Math.max(entry.earliestNs, previous?.earliestNs ?? 0);
      previous = entry;
    }
    let latestNs = Infinity;
    for (const entry of this.entries.toReversed())
      entry.latestNs = latestNs = Math.min(latestNs, entry.latestNs);
  }

  getChange(position: number): Change | undefined {
    return this.entries[position]?.change;
  }

  findPosition(change: Change): number {
    const order = computeOrder(change);
    return this.findLastPosition((entry) => computeOrder(entry.change) <= order);
  }

  /** Finds the last change that was certainly committed before this time. */
  findCertainPosition(ns: number): number {
    return this.findLastPosition(({ latestNs }) => latestNs < ns);
  }

  /** Finds the last change that may have been committed by this time. */
  findPossiblePosition(ns: number): number {
    return this.findLastPosition(({ earliestNs }) => earliestNs <= ns);
  }

  hasTtl(position: number): boolean {
    return this.expiringValues.has(this.getChange(position)?.[3] ?? NaN);
  }

  /** Says whether the key can be absent between this position and the next. */
  canBeAbsent(position: number): boolean {
    const [kind, , revision = 0] = this.getChange(position) ?? [];
    return (
      kind !== 'put' ||
      this.hasTtl(position) ||
      this.deletedRevisions.has(revision) ||
      this.revisionsReplacedWithTtl.has(revision)
    );
  }

  private checkPut(entry: Entry): void {
    const [, , revision, value = NaN] = entry.change;
    const put = this.puts.get(value);
    this.puts.delete(value);
    if (put === undefined) this.report(entry.change, 'was not committed, or was applied twice');
    else if (put.status === 'ok' && put.output !== revision)
      this.report(entry.change, `contradicts ${describeOperation(put)}`);
    else entry.earliestNs = put.callNs;
  }

  /** Searches by bisection. `predicate` must hold for a prefix of the entries. */
  private findLastPosition(predicate: (entry: Entry) => boolean): number {
    let [low, high] = [0, this.entries.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      const entry = this.entries[middle];
      if (entry !== undefined && predicate(entry)) low = middle + 1;
      else high = middle;
    }
    return low - 1;
  }

  private report(change: Change, what: string): void {
    this.findings.addAnomaly([`${describeChange(change)} ${what}`]);
  }
}
