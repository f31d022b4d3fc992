/**
 * Checks the client history of each key for linearizability with the checker of `jepsen/`. The
 * search is bounded by steps and not by time, so that a run stays deterministic.
 */
import {
  checkLinearizability,
  type SearchLimits,
} from '../../../src/testing/history/linearizability.js';
import { counterModel, registerModel } from '../../../src/testing/history/models.js';
import type { Operation as Judged } from '../../../src/testing/history/history.js';
import { HistoryBroken, type ClientRecord, type Operation } from './record.js';

const limits: SearchLimits = { statesMax: 20_000, msMax: Infinity };

/** Checks each key. Throws with a small counterexample if one is not linearizable. */
export function linearized(record: ClientRecord): readonly ('linearizable' | 'undecided')[] {
  return [...record.byKey()]
    .filter(([key]) => !key.endsWith('ttl'))
    .map(([key, operations]) => {
      const isCounter = operations.some(({ kind }) => kind === 'increment');
      const judged = operations.flatMap((each) => judgedAs(each, isCounter));
      const model = isCounter ? counterModel : registerModel;
      const { valid, details } = checkLinearizability(judged, model, limits);
      if (valid === false) throw new HistoryBroken(`${key}: ${details.join('\n  ')}`);
      return valid === true ? 'linearizable' : 'undecided';
    });
}

/** Converts an operation to the history format of `jepsen/`. */
function judgedAs(operation: Operation, isCounter: boolean): readonly Judged[] {
  const { client, key, kind, value = null, expected, ending, begunMs, endedMs } = operation;
  if (ending === 'fail') return [];
  const isDone = ending === 'ok' || ending === 'refused';
  const common = {
    client,
    key,
    callNs: begunMs * 1e6,
    returnNs: (isDone ? endedMs : begunMs) * 1e6,
    status: isDone ? ('ok' as const) : ('info' as const),
  };
  switch (kind) {
    case 'read':
      return [{ ...common, op: 'read', output: isCounter ? numberOf(value) : value }];
    case 'increment':
      return [{ ...common, op: 'add', value: 1, ...(isDone ? { output: numberOf(value) } : {}) }];
    case 'delete':
      // A delete that found nothing counts as a read of an absent key.
      return ending === 'refused'
        ? [{ ...common, op: 'read', output: null }]
        : [{ ...common, op: 'write', value: null }];
    case 'put':
      return expected === undefined
        ? [{ ...common, op: 'write', value }]
        : [{ ...common, op: 'cas', value, expected, output: ending === 'ok' }];
  }
}

function numberOf(value: string | null): number | null {
  return value === null ? null : Number(value);
}
