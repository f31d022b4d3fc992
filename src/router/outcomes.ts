/** The outcomes of writes, in one form for both local and forwarded execution. */
import { KvError } from '../errors.js';
import type {
  LeaseResult,
  OmittedResult,
  OperationResult,
  ValueOrigin,
  WriteResult,
} from '../shard/apply/command.js';
import type { ReplyBudget } from '../shard/shard.js';
import type { SlotPosition } from '../shard/slot-position.js';

export interface FailedOutcome {
  readonly kind: 'failed';
  readonly error: KvError;
}

export type OperationOutcome = Exclude<OperationResult, OmittedResult> | FailedOutcome;

export type WriteOutcome =
  | OperationOutcome
  | LeaseResult
  | {
      readonly kind: 'transaction';
      readonly succeeded: boolean;
      /**
       * One outcome per operation. A value that did not fit in the reply is reported as an error.
       */
      readonly results: readonly OperationOutcome[];
      readonly revision: number;
    };

export interface WriteResults {
  /** One outcome per write, in request order. */
  readonly results: readonly WriteOutcome[];
  /** The shard's replicated clock when the writes were applied. */
  readonly logTimeMs: number;
  /**
   * Returns the position of a key's slot, for the session token. Call it synchronously in the
   * write's callback, because a later call may reflect newer writes.
   */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

/**
 * Converts an apply result to an outcome, with an error for each value that did not fit in the
 * reply.
 */
export function toWriteOutcome(
  result: Exclude<WriteResult, { readonly kind: 'refused' }>,
  budget: ReplyBudget | undefined,
): WriteOutcome {
  if (result.kind !== 'transaction' && result.kind !== 'leftOut') return result;
  const { bytes: size, bytesMax: limit } = budget ?? { bytes: 0, bytesMax: 0 };
  const toOperationOutcome = (each: OperationResult): OperationOutcome =>
    each.kind === 'leftOut'
      ? { kind: 'failed', error: valueOmittedError(each.of, { size, limit }) }
      : each;
  if (result.kind !== 'transaction') return toOperationOutcome(result);
  return { ...result, results: result.results.map(toOperationOutcome) };
}

const omittedValueDescriptions: Readonly<Record<ValueOrigin, string>> = {
  read: 'value',
  applied: 'this write was carried out; its previous value',
  notApplied: 'the condition of this write did not hold; the value that is there',
};

/**
 * Builds the error for a value that did not fit in the reply. `size` is the total of the values
 * counted so far.
 */
export function valueOmittedError(
  of: ValueOrigin,
  { size, limit }: { readonly size: number; readonly limit: number },
): KvError {
  return new KvError(
    `${omittedValueDescriptions[of]} left out: the values make ${size} bytes, the limit is ${limit}`,
    {
      code: 'KV_TOO_LARGE',
      outcome: of === 'applied' ? 'unknown' : 'notApplied',
      limit,
      size,
    },
  );
}

/** Returns whether the outcome is of a kind that a batch can contain. */
export function isOperationOutcome(outcome: WriteOutcome): outcome is OperationOutcome {
  const { kind } = outcome;
  return kind !== 'transaction' && kind !== 'grant' && kind !== 'renew' && kind !== 'revoke';
}
