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
import type { Model, ModelFactory, ModelState } from './models.js';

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

export type LinearizabilityDecision = 'linearizable' | 'notLinearizable' | 'undecided';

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
      if (decision === 'undecided') report.addUndecided(`key ${key}: the search reached its limit`);
      if (decision === 'notLinearizable') {
        const fails: FailurePredicate = (some) =>
          decideLinearizability(some, modelOf, { ...limits, msMax: shrinkStepMsMax }) ===
          'notLinearizable';
        const lines = report.hasAnomalies ? [] : explainViolation(ofKey, fails);
        report.addAnomaly([`key ${key}: not linearizable`, ...lines]);
      }
    }
  });
}

/** Decides whether the operations on one key are linearizable. */
export function decideLinearizability(
  operations: readonly Operation[],
  modelOf: ModelFactory,
  limits: SearchLimits = {},
): LinearizabilityDecision {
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
  readonly before: ModelState;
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
  private readonly callPositions: Int32Array;
  private readonly returnPositions: Int32Array;
  /** The indexes of the operations with an unknown outcome, sorted by call time. */
  private readonly optionalIndexes: readonly number[];
  /** Assigns the same number to operations that have the same effect and result. */
  private readonly equivalenceClasses: Int32Array;
  /**
   * For each operation with an unknown outcome, the index of the previous equivalent one, or -1.
   * The earlier one can always replace the later one, so the search tries them only in order.
   */
  private readonly previousEquivalent: Int32Array;
  /** A bit set in which bit n is 1 if operation n has been linearized. */
  private readonly linearizedBits: Uint16Array;
  private readonly visitedStates = new Set<string>();
  private readonly path: SearchStep[] = [];
  private state: ModelState;
  /** The number of successful operations that have not been linearized yet. */
  private requiredRemainingCount: number;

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
    this.callPositions = new Int32Array(count);
    this.returnPositions = new Int32Array(count);
    this.linearizedBits = new Uint16Array((count + 15) >> 4);
    this.optionalIndexes = [...this.operations.keys()].filter((n) => !this.isRequired(n));
    this.requiredRemainingCount = count - this.optionalIndexes.length;
    this.equivalenceClasses = this.assignEquivalenceClasses(this.operations);
    this.previousEquivalent = this.findPreviousEquivalents();
    this.events = this.buildSortedEvents();
    this.next = Int32Array.from(this.events, (_, at) => at + 1);
    this.previous = Int32Array.from(this.events, (_, at) => at - 1);
  }

  private isRequired(n: number): boolean {
    return this.operations[n]?.status === 'ok';
  }

  private assignEquivalenceClasses(operations: readonly Operation[]): Int32Array {
    const numbers = new Map<string, number>();
    return Int32Array.from(operations, (operation) => {
      const answer = operation.status === 'ok' ? JSON.stringify(operation.output) : '';
      const kind = `${operation.status} ${this.model.effect(operation)} ${answer}`;
      const number = numbers.get(kind) ?? numbers.size;
      numbers.set(kind, number);
      return number;
    });
  }

  private findPreviousEquivalents(): Int32Array {
    const twin = new Int32Array(this.operations.length).fill(-1);
    const last = new Map<number, number>();
    for (const n of this.optionalIndexes) {
      const kind = this.equivalenceClasses[n] ?? 0;
      twin[n] = last.get(kind) ?? -1;
      last.set(kind, n);
    }
    return twin;
  }

  /**
   * Sorts the events by time. At equal times calls come before returns, because those operations
   * may have overlapped.
   */
  private buildSortedEvents(): Int32Array {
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
      if (event > 0) this.callPositions[event - 1] = at;
      if (event < 0) this.returnPositions[-event - 1] = at;
    });
    return events;
  }

  run(): LinearizabilityDecision {
    const { limits } = this;
    const began = performance.now();
    /** The operation that was undone last. The search resumes with the candidate after it. */
    let after = -1;
    for (let steps = 1; this.requiredRemainingCount > 0; steps++) {
      if (this.visitedStates.size > limits.statesMax) return 'undecided';
      if ((steps & 255) === 0 && performance.now() - began > limits.msMax) return 'undecided';
      if (this.linearizeNextCandidate(after)) {
        after = -1;
        continue;
      }
      // No candidate fits before the earliest pending return, so backtrack.
      let last = this.undoLastStep();
      while (last?.isForced === true) last = this.undoLastStep();
      if (last === undefined) return 'notLinearizable';
      after = last.n;
    }
    return 'linearizable';
  }

  /**
   * Linearizes the first candidate after `after` that fits. Successful operations are tried before
   * those with an unknown outcome.
   */
  private linearizeNextCandidate(after: number): boolean {
    let at =
      this.next[after >= 0 && this.isRequired(after) ? (this.callPositions[after] ?? 0) : 0] ?? 0;
    while ((this.events[at] ?? 0) > 0) {
      if ((after < 0 || this.isRequired(after)) && this.tryToLinearize((this.events[at] ?? 0) - 1))
        return true;
      at = this.next[at] ?? 0;
    }
    const returning = this.operations[-(this.events[at] ?? 0) - 1];
    for (const n of this.optionalIndexes) {
      if (after >= 0 && !this.isRequired(after) && n <= after) continue;
      if ((this.operations[n]?.callNs ?? 0) > (returning?.returnNs ?? 0)) break;
      if (!this.isLinearized(n) && this.tryToLinearize(n)) return true;
    }
    return false;
  }

  /**
   * Linearizes operation n. Returns false if the model rejects it, or if the resulting search state
   * was already visited.
   */
  private tryToLinearize(n: number): boolean {
    const operation = this.operations[n];
    const twin = this.previousEquivalent[n] ?? -1;
    if (operation === undefined || (twin >= 0 && !this.isLinearized(twin))) return false;
    const { state: before } = this;
    const after = this.model.step(before, operation);
    if (after === undefined) return false;
    const isOwed = this.isRequired(n);
    if (after === before && !isOwed) return false;
    if (this.isLastStepRedundant(operation, after)) return false;
    if (isOwed && this.hasEarlierEquivalent(n)) return false;
    this.toggleLinearized(n);
    // After an operation with an unknown outcome, `isLastStepRedundant` prunes by the previous
    // model state, so the memo key must include that state.
    const origin = isOwed ? '' : `<${before}`;
    const place = `${String.fromCharCode(...this.linearizedBits)}${after}${origin}`;
    if (this.visitedStates.has(place)) {
      this.toggleLinearized(n);
      return false;
    }
    this.visitedStates.add(place);
    if (isOwed) {
      this.unlinkEvent(this.callPositions[n] ?? 0);
      this.unlinkEvent(this.returnPositions[n] ?? 0);
      this.requiredRemainingCount--;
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
  private isLastStepRedundant(operation: Operation, after: ModelState): boolean {
    const last = this.path.at(-1);
    if (last === undefined || this.isRequired(last.n)) return false;
    const without = this.model.step(last.before, operation);
    return without !== undefined && (isReadOnlyOperation(operation) || without === after);
  }

  /**
   * Returns whether an equivalent candidate returns earlier than operation n, and so should be
   * linearized first.
   */
  private hasEarlierEquivalent(n: number): boolean {
    const returnAt = this.returnPositions[n] ?? 0;
    for (let at = this.next[0] ?? 0; (this.events[at] ?? 0) > 0; at = this.next[at] ?? 0) {
      const other = (this.events[at] ?? 0) - 1;
      if (
        this.equivalenceClasses[other] === this.equivalenceClasses[n] &&
        (this.returnPositions[other] ?? 0) < returnAt
      )
        return true;
    }
    return false;
  }

  private undoLastStep(): SearchStep | undefined {
    const last = this.path.pop();
    if (last === undefined) return undefined;
    this.toggleLinearized(last.n);
    this.state = last.before;
    if (this.isRequired(last.n)) {
      this.requiredRemainingCount++;
      this.relinkEvent(this.returnPositions[last.n] ?? 0);
      this.relinkEvent(this.callPositions[last.n] ?? 0);
    }
    return last;
  }

  private isLinearized(n: number): boolean {
    return (((this.linearizedBits[n >> 4] ?? 0) >> (n & 15)) & 1) === 1;
  }

  private toggleLinearized(n: number): void {
    this.linearizedBits[n >> 4] = (this.linearizedBits[n >> 4] ?? 0) ^ (1 << (n & 15));
  }

  private unlinkEvent(at: number): void {
    const previous = this.previous[at] ?? 0;
    const next = this.next[at] ?? 0;
    this.next[previous] = next;
    if (next < this.previous.length) this.previous[next] = previous;
  }

  /**
   * Reinserts an event. Calls must come in the reverse order of `unlinkEvent`, so that both
   * neighbours are in the list again.
   */
  private relinkEvent(at: number): void {
    const previous = this.previous[at] ?? 0;
    const next = this.next[at] ?? 0;
    this.next[previous] = at;
    if (next < this.previous.length) this.previous[next] = at;
  }
}
