/**
 * Checks transactions that append unique elements to lists, with the method of Elle (Kingsbury and
 * Alvaro, 2020). A list shows the order of its appends, so every read tells which transactions came
 * before and after it. These dependencies and real time must form no cycle.
 */
import { DependencyGraph, type Dependency } from './dependency-graph.js';
import { buildVerdict, type Findings } from './findings.js';
import type { Operation, Verdict } from './history.js';

/** One step of a `txn` operation. In the operation's output, each read has the list that it saw. */
export type TxnStep =
  | readonly [kind: 'append', key: string, element: number]
  | readonly [kind: 'read', key: string, list?: readonly number[]];

/** What the history tells about one list. Transactions are named by their index. */
interface ListHistory {
  readonly key: string;
  /** Maps each element to the transaction that appended it, in the order of that transaction's steps. */
  readonly writers: Map<number, number>;
  /** For each read, `length` counts the elements before those of its own transaction. */
  readonly reads: { readonly txn: number; readonly list: readonly number[]; length: number }[];
  /** The longest read, of which every other must be a prefix. */
  order: readonly number[];
}

/** Checks the `txn` operations of a history. An element may be appended to a list only once. */
export function checkStrictSerializable(history: readonly Operation[]): Verdict {
  const txns = history.filter(({ op }) => op === 'txn');
  return buildVerdict('strict serializability', txns, (findings) => {
    new ListAppendCheck(txns, findings).run();
  });
}

class ListAppendCheck {
  private readonly txns: readonly Operation[];
  private readonly findings: Findings;
  private readonly lists = new Map<string, ListHistory>();
  /** The transactions known to have committed: each was acknowledged, or one of its appends was read. */
  private readonly committed = new Set<number>();
  private readonly graph = new DependencyGraph();

  constructor(txns: readonly Operation[], findings: Findings) {
    this.txns = txns;
    this.findings = findings;
  }

  run(): void {
    for (const [txn, operation] of this.txns.entries()) this.addTransaction(txn, operation);
    for (const list of this.lists.values()) this.checkOrder(list);
    if (this.findings.hasAnomalies) return;
    for (const list of this.lists.values()) this.addDataDependencies(list);
    this.addRealTimeDependencies();
    const cycle = this.graph.findCycle();
    if (cycle !== undefined) this.reportCycle(cycle);
  }

  private addTransaction(txn: number, { status, value, output }: Operation): void {
    if (status === 'ok') this.committed.add(txn);
    const appended = new Map<string, number[]>();
    for (const [kind, key, content] of (status === 'ok' ? output : value) as readonly TxnStep[]) {
      const list: ListHistory = this.lists.get(key) ?? {
        key,
        writers: new Map(),
        reads: [],
        order: [],
      };
      this.lists.set(key, list);
      const own = appended.get(key) ?? [];
      if (kind === 'append') {
        if (list.writers.has(content)) throw new RangeError(`${key}: ${content} is not unique`);
        list.writers.set(content, txn);
        appended.set(key, [...own, content]);
      } else if (status === 'ok') {
        if (content === undefined) throw new RangeError(`${key}: a read has no list`);
        const length = content.length - own.length;
        if (own.some((element, n) => content[length + n] !== element))
          this.report(txn, `does not read its own appends at the end of ${key}`);
        list.reads.push({ txn, list: content, length });
        if (content.length > list.order.length) list.order = content;
      }
    }
  }

  /** Checks that all reads agree on one order of elements, which were all really appended. */
  private checkOrder({ key, writers, reads, order }: ListHistory): void {
    const longest = reads.find(({ list }) => list === order)?.txn ?? 0;
    for (const { txn, list, length } of reads) {
      if (list.some((element, n) => order[n] !== element))
        this.report(txn, `reads no prefix of ${key} = ${JSON.stringify(order)}`);
      if (list.slice(0, length).some((element) => writers.get(element) === txn))
        this.report(txn, `reads its own later append to ${key}`);
    }
    const unseen = new Map<number, number[]>();
    for (const [element, txn] of writers) unseen.set(txn, [...(unseen.get(txn) ?? []), element]);
    for (const element of order) {
      const writer = writers.get(element);
      if (writer === undefined)
        this.report(longest, `reads ${element}, which no transaction appended to ${key}`);
      else if (this.txns[writer]?.status === 'fail')
        this.report(writer, `failed, but ${key} has its element ${element}`);
      else if (unseen.get(writer)?.shift() !== element)
        this.report(writer, `has its element ${element} twice or out of order in ${key}`);
      else this.committed.add(writer);
    }
  }

  private addDataDependencies({ key, writers, reads, order }: ListHistory): void {
    const seen = new Set(order);
    const orderedWriters = order.flatMap((element) => writers.get(element) ?? []);
    // A committed append that no read has seen comes after all those that were seen.
    const lastWriters = [...writers].flatMap(([element, txn]) =>
      !seen.has(element) && this.committed.has(txn) ? [txn] : [],
    );
    const listNextWriters = (length: number): readonly number[] =>
      length < order.length ? orderedWriters.slice(length, length + 1) : lastWriters;
    const [appended, read, missed] = [
      `appended to ${key} before`,
      `appended to ${key} what was read by`,
      `did not see the append to ${key} of`,
    ];
    for (const [n, txn] of orderedWriters.entries())
      for (const next of listNextWriters(n + 1)) this.graph.add(txn, next, appended);
    for (const { txn, length } of reads) {
      this.graph.add(orderedWriters[length - 1] ?? txn, txn, read);
      for (const next of listNextWriters(length)) this.graph.add(txn, next, missed);
    }
  }

  /**
   * Orders each transaction after all that had returned before its call. To avoid an edge for each
   * such pair, the edges pass through a chain of extra nodes, one for each return.
   */
  private addRealTimeDependencies(): void {
    const events = [...this.txns.entries()].flatMap(([txn, { callNs, returnNs, status }]) => [
      ...(this.committed.has(txn) ? [{ txn, ns: callNs, isReturn: false }] : []),
      ...(status === 'ok' ? [{ txn, ns: returnNs, isReturn: true }] : []),
    ]);
    // At equal times the order is unknown, so calls come first.
    events.sort((a, b) => a.ns - b.ns || Number(a.isReturn) - Number(b.isReturn));
    let lastReturn = this.txns.length;
    for (const { txn, isReturn } of events) {
      if (isReturn) {
        this.graph.add(lastReturn, ++lastReturn, '');
        this.graph.add(txn, lastReturn, 'returned before the call of');
      } else this.graph.add(lastReturn, txn, '');
    }
  }

  private reportCycle(cycle: readonly Dependency[]): void {
    const lines = cycle
      .filter(({ from }) => from < this.txns.length)
      .flatMap(({ from, reason }) => [`  ${this.describe(from)}`, `    ${reason}`]);
    this.findings.addAnomaly(['no serial order exists:', ...lines, '  the first of these']);
  }

  private report(txn: number, problem: string): void {
    this.findings.addAnomaly([this.describe(txn), `  ${problem}`]);
  }

  private describe(txn: number): string {
    const { client, status, callNs = 0, value, output } = this.txns[txn] ?? {};
    const steps = ((output ?? value) as readonly TxnStep[]).map(([kind, key, content]) => {
      if (kind === 'append' || content === undefined) return `${kind} ${key} ${content ?? '?'}`;
      return `read ${key} [${content.length > 3 ? '..' : ''}${content.slice(-3).join(',')}]`;
    });
    return `client ${client} at ${(callNs / 1e6).toFixed(1)} ms, ${status}: ${steps.join('; ')}`;
  }
}
