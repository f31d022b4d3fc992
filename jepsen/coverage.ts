/**
 * Rejects a run that proves nothing, whatever its checkers say: one whose faults had no effect, or
 * in which hardly any operation succeeded.
 */
import type { FaultSpan, Operation } from '../src/testing/history/history.js';

/** Says whether a run injected enough faults and completed enough operations to be meaningful. */
export interface Coverage {
  /** The reasons to reject the run. The list is empty if the run tested enough. */
  readonly problems: readonly string[];
  /**
   * Holds, for each nemesis, the number of faults, of effective faults, and of operations that
   * succeeded during its faults.
   */
  readonly nemeses: ReadonlyMap<string, NemesisCoverage>;
}

export interface NemesisCoverage {
  /** The number of faults that this fault source injected. */
  readonly faults: number;
  /** The number of those faults that had an observable effect. */
  readonly effective: number;
  /** The number of operations that succeeded while one of those faults was active. */
  readonly okOperations: number;
}

/**
 * Maps the name of a nemesis (a source of faults) to the number of its faults that must have an
 * effect. The default is 1.
 */
export type RequiredEffects = Readonly<Record<string, number>>;

/** Returns the nemeses that have had fewer effective faults than required. */
export function findIneffectiveNemeses(
  names: readonly string[],
  spans: readonly Pick<FaultSpan, 'nemesis' | 'hadEffect'>[],
  wanted: RequiredEffects,
): readonly string[] {
  return names.filter((name) => {
    const own = spans.filter(({ nemesis, hadEffect }) => nemesis === name && hadEffect);
    return own.length < (wanted[name] ?? 1);
  });
}

/** The minimum numbers of successful operations: in the whole run, and while a fault was active. */
const okOperationsMin = 100;
const okDuringFaultsMin = 20;

/** Describes each minimum of successful operations that a run has not reached so far. */
export function findOperationShortages(
  operations: readonly Operation[],
  spans: readonly FaultSpan[],
  hasFaults: boolean,
): readonly string[] {
  const ok = operations.filter(({ status }) => status === 'ok');
  const during = countOperationsDuringFaults(ok, spans);
  const shortages: string[] = [];
  if (ok.length < okOperationsMin)
    shortages.push(`${ok.length} operations succeeded, the minimum is ${okOperationsMin}`);
  if (hasFaults && during < okDuringFaultsMin)
    shortages.push(
      `${during} operations succeeded during faults, the minimum is ${okDuringFaultsMin}`,
    );
  return shortages;
}

/** Evaluates a finished run. `requested` lists the requested nemeses that this machine supports. */
export function evaluateCoverage(options: {
  readonly operations: readonly Operation[];
  readonly spans: readonly FaultSpan[];
  readonly requested: readonly string[];
  readonly effectsWanted: RequiredEffects;
  /** The number of read replicas, if any, and the number of successful operations sent to them. */
  readonly readers?: number;
  readonly readerOperations?: number;
}): Coverage {
  const {
    operations,
    spans,
    requested,
    effectsWanted,
    readers = 0,
    readerOperations = 0,
  } = options;
  const ok = operations.filter(({ status }) => status === 'ok');
  const nemeses = new Map(
    requested.map((name) => {
      const own = spans.filter(({ nemesis }) => nemesis === name);
      const okOperations = countOperationsDuringFaults(ok, own);
      const effective = own.filter(({ hadEffect }) => hadEffect).length;
      return [name, { faults: own.length, effective, okOperations }];
    }),
  );
  const problems: string[] = [];
  for (const name of findIneffectiveNemeses(requested, spans, effectsWanted)) {
    const { faults = 0, effective = 0 } = nemeses.get(name) ?? {};
    const few = `${name}: ${effective} of ${faults} faults had an effect, at least ${effectsWanted[name] ?? 1} must`;
    problems.push(faults === 0 ? `${name} never happened` : few);
  }
  problems.push(...findOperationShortages(operations, spans, requested.length > 0));
  if (readers > 0 && readerOperations === 0)
    problems.push('no operation succeeded through a read replica');
  return { problems, nemeses };
}

function countOperationsDuringFaults(
  operations: readonly Operation[],
  spans: readonly FaultSpan[],
): number {
  return operations.filter(({ callNs, returnNs }) =>
    spans.some(({ fromNs, toNs }) => callNs >= fromNs && returnNs <= toNs),
  ).length;
}
