/**
 * The sequential specifications against which linearizability is checked: a register, an
 * append-only list and a counter.
 *
 * Each model is built for the history of one key. The recorded reads already reveal much of the
 * order of the writes, and the model uses that to prune orders that no read allows.
 */
import type { Operation } from './history.js';

/** A model state is a primitive value, so that the search can compare and memoize it. */
export type ModelState = string | number;

export interface Model {
  readonly initial: ModelState;
  /**
   * Returns the state after `operation`, or undefined if its result is impossible in `state`. An
   * `info` operation has no result, so any result is accepted.
   */
  step(state: ModelState, operation: Operation): ModelState | undefined;
  /**
   * True if a write whose value was never observed can still affect the result of another
   * operation.
   */
  readonly unseenMatters: boolean;
  /** Returns the values whose presence a successful operation proves. */
  sees(operation: Operation): readonly unknown[];
  /** Returns a string that is equal for operations that change every state in the same way. */
  effect(operation: Operation): string;
}

/** Builds a model from the operations on one key, excluding those that certainly had no effect. */
export type ModelFactory = (operations: readonly Operation[]) => Model;

const serializeValue = (value: unknown): string => JSON.stringify(value ?? null);

/** Returns whether the operation has a result, which the model must then reproduce. */
const hasResult = ({ status }: Operation): boolean => status === 'ok';

/**
 * The register state that stands for every value that no operation reads or expects. Merging these
 * values shrinks the search.
 */
const unobservedState = '#';

/**
 * Models a register with read, write and compare-and-swap. It starts as null, and writing null
 * deletes the value.
 */
export const registerModel: ModelFactory = (operations) => {
  const told = new Set(['null']);
  for (const { op, key, output, expected, status } of operations) {
    if (op === 'cas' && status === 'ok' && output !== undefined && typeof output !== 'boolean')
      throw new RangeError(
        `key ${key}: a cas must return a boolean, not ${serializeValue(output)}`,
      );
    if (op === 'read') told.add(serializeValue(output));
    if (op === 'cas') told.add(serializeValue(expected));
  }
  const written = (operation: Operation): string => {
    const value = serializeValue(operation.value);
    return told.has(value) ? value : unobservedState;
  };
  return {
    initial: 'null',
    // A failed compare-and-swap can be explained by a value that no read has observed.
    unseenMatters: operations.some((one) => one.op === 'cas' && one.output === false),
    sees: (operation) => {
      if (operation.op === 'read') return [operation.output];
      return operation.op === 'cas' && operation.output !== false ? [operation.expected] : [];
    },
    effect: (operation) =>
      `${operation.op} ${serializeValue(operation.expected)} ${written(operation)}`,
    step: (state, operation) => {
      switch (operation.op) {
        case 'read':
          return !hasResult(operation) || state === serializeValue(operation.output)
            ? state
            : undefined;
        case 'write':
          return written(operation);
        case 'cas': {
          const swaps = state === serializeValue(operation.expected);
          if (hasResult(operation) && swaps !== (operation.output !== false)) return undefined;
          return swaps ? written(operation) : state;
        }
        default:
          throw new RangeError(`registerModel does not support ${operation.op}`);
      }
    },
  };
};

/**
 * Models an append-only list. The state is only the length, because the longest read fixes the
 * order of the elements.
 */
export const listModel: ModelFactory = (operations) => {
  const reads = operations.filter(({ op, status }) => op === 'read' && status === 'ok');
  let order: readonly string[] = [];
  const listed = new Map<Operation, readonly string[]>();
  for (const read of reads) {
    const list = extractElements(read).map(serializeValue);
    listed.set(read, list);
    if (list.length > order.length) order = list;
  }
  const seen = new Set(order);
  const contradicts = new Set(
    reads.filter((read) => listed.get(read)?.some((element, n) => element !== order[n])),
  );
  return {
    initial: 0,
    unseenMatters: false,
    sees: (operation) => (operation.op === 'read' ? extractElements(operation) : []),
    effect: (operation) => `${operation.op} ${serializeValue(operation.value)}`,
    step: (state, operation) => {
      const length = Number(state);
      if (operation.op === 'append') {
        const element = serializeValue(operation.value);
        // An element that no read has observed can only come after all observed elements.
        const fits = length < order.length ? order[length] === element : !seen.has(element);
        return fits ? length + 1 : undefined;
      }
      if (operation.op !== 'read')
        throw new RangeError(`listModel does not support ${operation.op}`);
      if (!hasResult(operation)) return state;
      const fits = listed.get(operation)?.length === length && !contradicts.has(operation);
      return fits ? state : undefined;
    },
  };
};

/**
 * Models a counter that starts at 0. An absent key reads as 0, and `add` may return the new sum.
 */
export const counterModel: ModelFactory = () => ({
  initial: 0,
  unseenMatters: true,
  sees: () => [],
  effect: (operation) => `${operation.op} ${serializeValue(operation.value)}`,
  step: (state, operation) => {
    const sum = Number(state);
    if (operation.op === 'read')
      return !hasResult(operation) || sum === toNumber(operation.output ?? null) ? sum : undefined;
    if (operation.op !== 'add')
      throw new RangeError(`counterModel does not support ${operation.op}`);
    const next = sum + toNumber(operation.value);
    const told = hasResult(operation) ? operation.output : undefined;
    return told === undefined || toNumber(told) === next ? next : undefined;
  },
});

/** Returns the elements that a read of a list or set has observed. An absent key has none. */
export function extractElements({ output, key }: Operation): readonly unknown[] {
  if (output === null || output === undefined) return [];
  if (!Array.isArray(output)) throw new RangeError(`key ${key}: a list was expected`);
  return output;
}

/**
 * Converts null (an absent key) to 0, and throws a RangeError for any other value that is not a
 * number.
 */
export function toNumber(value: unknown): number {
  if (value === null) return 0;
  if (typeof value !== 'number') throw new RangeError(`${JSON.stringify(value)} is not a number`);
  return value;
}
