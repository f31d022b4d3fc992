/**
 * Checks linearizability (Herlihy and Wing). A history is linearizable if each operation can be
 * placed at one instant between its call and its return, such that a sequential model returns the
 * same results. For example, after write(1) and then write(2) have returned, a read must not return
 * 1. Linearizability is a local property, so each key is checked separately.
 *
 * The algorithm is Wing and Gong's backtracking search with Lowe's memoization. It repeatedly
 * linearizes an operation that was called before the earliest pending return, and never revisits a
 * pair of linearized set and model state. An operation with an unknown outcome may be linearized at
 * any time after its call, or never. The worst case is exponential, so the search has limits, and
 * reaching one yields "undecided", which is not a pass.
 */
import type { Operation, Verdict } from './history.js';
import { explainViolation, type FailurePredicate } from './counterexample.js';
import { groupByKey, buildVerdict } from './findings.js';
import type { Model, ModelFactory, State } from './models.js';

export interface SearchLimits {
  /**
   * The maximum number of memoized search states per key. Each takes about 150 bytes. Default:
   * 1,000,000.
   */
  readonly statesMax?: number | undefined;
  /**
   * The time limit per key. Default: 10,000. Use Infinity for a verdict that depends only on the
   * history.
   */
  readonly msMax?: number | undefined;
}

export type Decision = 'linearizable' | 'notLinearizable' | 'undecided';

const defaultLimits = { statesMax: 1_000_000, msMax: 10_000 };
/** The time limit for each of the few dozen searches that shrink a counterexample. */
const shrinkStepMsMax = 1000;

/**
 * Checks every key of a history. The verdict includes a shrunk counterexample for the first key
 * that fails.
 */
export function checkLinearizability(
  operations: readonly Operation[],
  modelOf: ModelFactory,
  limits: SearchLimits = {},
): Verdict {
  return buildVerdict('linearizability', operations, (report) => {
    for (const [key, ofKey] of groupByKey(operations)) {
      const decision = decideLinearizability(ofKey, modelOf, limits);
      if (decision === 'undecided') report.undecided(`key ${key}: the search reached its limit`);
      if (decision === 'notLinearizable') {
        const fails: FailurePredicate = (some) =>
          decideLinearizability(some, modelOf, { ...limits, msMax: shrinkStepMsMax }) ===
          'notLinearizable';
        const lines = report.hasFound ? [] : explainViolation(ofKey, fails);
        report.found([`key ${key}: not linearizable`, ...lines]);
      }
    }
  });
}

/** Decides whether the operations on one key are linearizable. */
export function decideLinearizability(
  operations: readonly Operation[],
  modelOf: ModelFactory,
  limits: SearchLimits = {},
): Decision {
  const possible = operations.filter(
    ({ status, op }) => status === 'ok' || (status === 'info' && op !== 'read'),
  );
  const model = modelOf(possible);
  const { statesMax = defaultLimits.statesMax, msMax = defaultLimits.msMax } = limits;
  return new LinearizationSearch(resolveUnknownOutcomes(possible, modelOf), model, {
    statesMax,
    msMax,
  }).run();
}

/** The operation that wrote a value, and whether it is the only one that can have written it. */
interface ValueOrigin {
  readonly operation: Operation;
  readonly isOnly: boolean;
}

/**
 * Resolves unknown outcomes from the results of other operations, because each unresolved one can
 * double the search. This applies to an operation that is the only writer of its value:
 * - If the value was observed, the operation took effect before the first result that shows it.
 * - If the value was never observed and cannot affect another result, the operation is dropped.
 */
function resolveUnknownOutcomes(
  operations: readonly Operation[],
  modelOf: ModelFactory,
): readonly Operation[] {
  const model = modelOf(operations);
  const origins = new Map<string, ValueOrigin>();
  for (const operation of operations) {
    if (operation.op === 'read' || operation.op === 'add') continue;
    const value = JSON.stringify(operation.value ?? null);
    origins.set(value, { operation, isOnly: !origins.has(value) });
  }
  const seenBy = new Map<string, number>();
  /**
   * The values that compare-and-swaps with an unknown outcome expected. The writes of these values
   * must be kept.
   */
  const wanted = new Set(
    operations.filter(({ status }) => status === 'info').map((one) => JSON.stringify(one.expected)),
  );
  for (const operation of operations) {
    if (operation.status !== 'ok') continue;
    for (const value of model.sees(operation)) {
      const name = JSON.stringify(value ?? null);
      seenBy.set(name, Math.min(seenBy.get(name) ?? Infinity, operation.returnNs));
    }
  }
  return operations.flatMap((operation) => {
    const name = JSON.stringify(operation.value ?? null);
    const origin = origins.get(name);
    // Null is the initial value, so reading it proves nothing about a delete.
    const isJudged = operation.status === 'info' && origin?.isOnly === true && name !== 'null';
    if (!isJudged) return [operation];
    const seenAt = seenBy.get(name);
    if (seenAt === undefined) return model.unseenMatters || wanted.has(name) ? [operation] : [];
    const { output: _, ...rest } = operation;
    return [{ ...rest, status: 'ok', returnNs: seenAt }];
  });
}

/**
 * Returns whether an operation never changes the state. Such an operation can be linearized as soon
 * as its result fits.
 */
function isReadOnlyOperation({ op, output, status }: Operation): boolean {
  return op === 'read' || (op === 'cas' && output === false && status === 'ok');
}

/** One step on the search path: the linearized operation and the model state before it. */
interface SearchStep {
  /** The index of the linearized operation. */
  readonly n: number;
  readonly before: State;
  /** True for a read-only operation, for which backtracking need not try an alternative. */
  readonly isForced: boolean;
}

/**
 * The backtracking search for one key. The pending calls and returns of successful operations form
 * a doubly linked list in time order, over positions 1..last, with 0 as its head. Linearizing an
 * operation unlinks its two events, and backtracking relinks them. Operations with an unknown
 * outcome ("optional" ones) are kept outside the list and tried last, because most of them explain
 * no result.
 */
class LinearizationSearch {
  /** The operations, sorted by call time. */
  private readonly operations: readonly Operation[];
  private readonly model: Model;
  private readonly limits: { readonly statesMax: number; readonly msMax: number };
  /** The forward links of the event list: the next position for each position. */
  private readonly next: Int32Array;
  /** The backward links of the event list. */
  private readonly previous: Int32Array;
  /**
   * The event at each list position: n + 1 for the call of operation n, -(n + 1) for its return,
   * and 0 for the head.
   */
  private readonly events: Int32Array;
  private readonly callAt: Int32Array;
  private readonly returnAt: Int32Array;
  /** The indexes of the operations with an unknown outcome, sorted by call time. */
  private readonly optional: readonly number[];
  /** Assigns the same number to operations that have the same effect and result. */
  private readonly kinds: Int32Array;
  /**
   * For each operation with an unknown outcome, the index of the previous equivalent one, or -1.
   * The earlier one can always replace the later one, so the search tries them only in order.
   */
  private readonly twin: Int32Array;
  /** A bit set in which bit n is 1 if operation n has been linearized. */
  private readonly taken: Uint16Array;
  private readonly visited = new Set<string>();
  private readonly path: SearchStep[] = [];
  private state: State;
  /** The number of successful operations that have not been linearized yet. */
  private owed: number;

  constructor(
    operations: readonly Operation[],
    model: Model,
    limits: { readonly statesMax: number; readonly msMax: number },
  ) {
    this.operations = [...operations].sort((a, b) => a.callNs - b.callNs);
    this.model = model;
    this.limits = limits;
    this.state = model.initial;
    const count = this.operations.length;
    this.callAt = new Int32Array(count);
    this.returnAt = new Int32Array(count);
    this.taken = new Uint16Array((count + 15) >> 4);
    this.optional = [...this.operations.keys()].filter((n) => !this.isOwed(n));
    this.owed = count - this.optional.length;
    this.kinds = this.kindsOf(this.operations);
    this.twin = this.twins();
    this.events = this.eventsInOrder();
    this.next = Int32Array.from(this.events, (_, at) => at + 1);
    this.previous = Int32Array.from(this.events, (_, at) => at - 1);
  }

  private isOwed(n: number): boolean {
    return this.operations[n]?.status === 'ok';
  }

  private kindsOf(operations: readonly Operation[]): Int32Array {
    const numbers = new Map<string, number>();
    return Int32Array.from(operations, (operation) => {
      const answer = operation.status === 'ok' ? JSON.stringify(operation.output) : '';
      const kind = `${operation.status} ${this.model.effect(operation)} ${answer}`;
      const number = numbers.get(kind) ?? numbers.size;
      numbers.set(kind, number);
      return number;
    });
  }

  private twins(): Int32Array {
    const twin = new Int32Array(this.operations.length).fill(-1);
    const last = new Map<number, number>();
    for (const n of this.optional) {
      const kind = this.kinds[n] ?? 0;
      twin[n] = last.get(kind) ?? -1;
      last.set(kind, n);
    }
    return twin;
  }

  /**
   * Sorts the events by time. At equal times calls come before returns, because those operations
   * may have overlapped.
   */
  private eventsInOrder(): Int32Array {
    const times = this.operations.flatMap(({ callNs, returnNs, status }, n) =>
      status === 'ok'
        ? [
            { at: callNs, rank: 0, event: n + 1 },
            { at: returnNs, rank: 1, event: -(n + 1) },
          ]
        : [],
    );
    times.sort((a, b) => a.at - b.at || a.rank - b.rank);
    const events = Int32Array.from([0, ...times.map(({ event }) => event)]);
    events.forEach((event, at) => {
      if (event > 0) this.callAt[event - 1] = at;
      if (event < 0) this.returnAt[-event - 1] = at;
    });
    return events;
  }

  run(): Decision {
    const { limits } = this;
    const began = performance.now();
    /** The operation that was undone last. The search resumes with the candidate after it. */
    let after = -1;
    for (let steps = 1; this.owed > 0; steps++) {
      if (this.visited.size > limits.statesMax) return 'undecided';
      if ((steps & 255) === 0 && performance.now() - began > limits.msMax) return 'undecided';
      if (this.takeOneAfter(after)) {
        after = -1;
        continue;
      }
      // No candidate fits before the earliest pending return, so backtrack.
      let last = this.putBack();
      while (last?.isForced === true) last = this.putBack();
      if (last === undefined) return 'notLinearizable';
      after = last.n;
    }
    return 'linearizable';
  }

  /**
   * Linearizes the first candidate after `after` that fits. Successful operations are tried before
   * those with an unknown outcome.
   */
  private takeOneAfter(after: number): boolean {
    let at = this.next[after >= 0 && this.isOwed(after) ? (this.callAt[after] ?? 0) : 0] ?? 0;
    while ((this.events[at] ?? 0) > 0) {
      if ((after < 0 || this.isOwed(after)) && this.tryToTake((this.events[at] ?? 0) - 1))
        return true;
      at = this.next[at] ?? 0;
    }
    const returning = this.operations[-(this.events[at] ?? 0) - 1];
    for (const n of this.optional) {
      if (after >= 0 && !this.isOwed(after) && n <= after) continue;
      if ((this.operations[n]?.callNs ?? 0) > (returning?.returnNs ?? 0)) break;
      if (!this.isTaken(n) && this.tryToTake(n)) return true;
    }
    return false;
  }

  /**
   * Linearizes operation n. Returns false if the model rejects it, or if the resulting search state
   * was already visited.
   */
  private tryToTake(n: number): boolean {
    const operation = this.operations[n];
    const twin = this.twin[n] ?? -1;
    if (operation === undefined || (twin >= 0 && !this.isTaken(twin))) return false;
    const { state: before } = this;
    const after = this.model.step(before, operation);
    if (after === undefined) return false;
    const isOwed = this.isOwed(n);
    if (after === before && !isOwed) return false;
    if (this.makesLastIdle(operation, after)) return false;
    if (isOwed && this.hasUrgentTwin(n)) return false;
    this.flip(n);
    // After an operation with an unknown outcome, `isLastStepRedundant` prunes by the previous
    // model state, so the memo key must include that state.
    const origin = isOwed ? '' : `<${before}`;
    const place = `${String.fromCharCode(...this.taken)}${after}${origin}`;
    if (this.visited.has(place)) {
      this.flip(n);
      return false;
    }
    this.visited.add(place);
    if (isOwed) {
      this.unlink(this.callAt[n] ?? 0);
      this.unlink(this.returnAt[n] ?? 0);
      this.owed--;
    }
    this.path.push({ n, before, isForced: isReadOnlyOperation(operation) });
    this.state = after;
    return true;
  }

  /**
   * Returns whether the last step linearized an operation with an unknown outcome that `operation`
   * does not need. Such a path is pruned, because omitting that step, or placing it after a read,
   * explains the same results.
   */
  private makesLastIdle(operation: Operation, after: State): boolean {
    const last = this.path.at(-1);
    if (last === undefined || this.isOwed(last.n)) return false;
    const without = this.model.step(last.before, operation);
    return without !== undefined && (isReadOnlyOperation(operation) || without === after);
  }

  /**
   * Returns whether an equivalent candidate returns earlier than operation n, and so should be
   * linearized first.
   */
  private hasUrgentTwin(n: number): boolean {
    const returnAt = this.returnAt[n] ?? 0;
    for (let at = this.next[0] ?? 0; (this.events[at] ?? 0) > 0; at = this.next[at] ?? 0) {
      const other = (this.events[at] ?? 0) - 1;
      if (this.kinds[other] === this.kinds[n] && (this.returnAt[other] ?? 0) < returnAt)
        return true;
    }
    return false;
  }

  private putBack(): SearchStep | undefined {
    const last = this.path.pop();
    if (last === undefined) return undefined;
    this.flip(last.n);
    this.state = last.before;
    if (this.isOwed(last.n)) {
      this.owed++;
      this.relink(this.returnAt[last.n] ?? 0);
      this.relink(this.callAt[last.n] ?? 0);
    }
    return last;
  }

  private isTaken(n: number): boolean {
    return (((this.taken[n >> 4] ?? 0) >> (n & 15)) & 1) === 1;
  }

  private flip(n: number): void {
    this.taken[n >> 4] = (this.taken[n >> 4] ?? 0) ^ (1 << (n & 15));
  }

  private unlink(at: number): void {
    const previous = this.previous[at] ?? 0;
    const next = this.next[at] ?? 0;
    this.next[previous] = next;
    if (next < this.previous.length) this.previous[next] = previous;
  }

  /**
   * Reinserts an event. Calls must come in the reverse order of `unlinkEvent`, so that both
   * neighbours are in the list again.
   */
  private relink(at: number): void {
    const previous = this.previous[at] ?? 0;
    const next = this.next[at] ?? 0;
    this.next[previous] = at;
    if (next < this.previous.length) this.previous[next] = at;
  }
}
