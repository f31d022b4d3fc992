/** The public linearizability check, which throws like an assertion so that no failure is overlooked. */
import { z } from 'zod';
import { parseArgument } from '../arguments.js';
import { isOperation, type Operation, type Verdict } from './history.js';
import { checkLinearizability, type SearchLimits } from './linearizability.js';
import type { ModelFactory } from './models.js';

/** Reports that a history is not linearizable, or that the search reached a limit before it could decide. */
export class LinearizabilityError extends Error {
  override readonly name = 'LinearizabilityError';
  readonly verdict: Verdict;

  constructor(verdict: Verdict) {
    const summary =
      verdict.valid === false
        ? 'the history is not linearizable'
        : 'the check is undecided: use more keys, or raise statesMax and msMax';
    super([summary, ...verdict.details].join('\n'));
    this.verdict = verdict;
  }
}

const historySchema = z.array(
  z.custom<Operation>(
    isOperation,
    'an operation needs client, op, key, status, and callNs <= returnNs',
  ),
);
const modelSchema = z.custom<ModelFactory>(
  (model) => typeof model === 'function',
  'the second argument must be a model, such as registerModel',
);
const limitSchema = z.union([z.number().positive(), z.literal(Infinity)]).optional();
const limitsSchema = z.strictObject({ statesMax: limitSchema, msMax: limitSchema });

/**
 * Checks that a single copy of each key, behaving as `model` says, could have produced this history.
 * Returns the verdict if so. Otherwise throws LinearizabilityError with a minimal counterexample.
 */
export function checkLinearizable(
  history: readonly Operation[],
  model: ModelFactory,
  limits: SearchLimits = {},
): Verdict {
  const verdict = checkLinearizability(
    parseArgument('checkLinearizable', historySchema, history),
    parseArgument('checkLinearizable', modelSchema, model),
    parseArgument('checkLinearizable', limitsSchema, limits),
  );
  if (verdict.valid !== true) throw new LinearizabilityError(verdict);
  return verdict;
}
