/** The outcomes of writes, in one form for both local and forwarded execution. */
import { KvError } from '../../runtime/errors.js';
import type {
  LeaseResult,
  OmittedResult,
  OperationResult,
  ValueOrigin,
  WriteResult,
} from '../../shard/apply/command.js';
import { spansSlots } from '../../shard/apply/commands/write-slot.js';
import type { AppliedWrites, ReplyBudget } from '../../shard/shard.js';
import type { SlotPosition } from '../../shard/reads/slot-position.js';
import { toRejectionError } from './rejections.js';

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
   * write's callback, because a later call may reflect newer writes. For a write that spans slots,
   * it returns them all.
   */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

/** The outcome of a write that must run in a round. */
export const roundNeeded: FailedOutcome = {
  kind: 'failed',
  error: toRejectionError('tooManySlots'),
};

/** Converts apply results to outcomes, turning rejected writes into errors. */
export function toWriteResults(
  { results, logTimeMs, getPositions }: AppliedWrites,
  budget: ReplyBudget | undefined,
): WriteResults {
  const outcomes = results.map((result): WriteOutcome => {
    if (result.kind !== 'refused') return toWriteOutcome(result, budget);
    if (spansSlots(result)) return roundNeeded;
    const { refusal, pin, remembered } = result;
    return { kind: 'failed', error: toRejectionError(refusal, pin, remembered) };
  });
  return { results: outcomes, logTimeMs, getPositions };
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
  // Thousands of values may be omitted, and an error is costly to create.
  const errors: Partial<Record<ValueOrigin, KvError>> = {};
  const toOperationOutcome = (each: OperationResult): OperationOutcome =>
    each.kind === 'leftOut'
      ? { kind: 'failed', error: (errors[each.of] ??= valueOmittedError(each.of, { size, limit })) }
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

/**
 * Narrows a write's result to the expected kind. A different kind is a bug, and is reported as an
 * internal error.
 */
export function expectKind<K extends WriteOutcome['kind']>(
  result: WriteOutcome,
  kind: K,
): Extract<WriteOutcome, { kind: K }> {
  if (result.kind === kind) return result as Extract<WriteOutcome, { kind: K }>;
  throw new KvError(`internal error: a ${kind} returned a result of kind ${result.kind}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}
