/** The steps in which a command is applied, so that its records can be loaded one by one. */
import type { ElementMutation, Receipt } from './commands/optimistic-commit.js';
import type { RecordId } from './state/overlay.js';

/**
 * A generator that yields each key, element mutation, receipt or record before using it, so that
 * the caller can load the records needed for it. For a key, these include the session record.
 * Earlier records may be evicted at each yield.
 */
export type ApplySteps<T> = Generator<ApplyStep, T, void>;
export type ApplyStep = Uint8Array | ElementMutation | Receipt | RecordStep | ReadStep;

/** Asks for a record that the command does not name, such as the members of a lease. */
export interface RecordStep {
  readonly kind: 'record';
  readonly id: RecordId;
}

/** Asks the caller to wait for a read that the command has started, and that no prefetch could foresee. */
export interface ReadStep {
  readonly kind: 'read';
  readonly finished: Promise<unknown>;
}

export function isReadStep(step: ApplyStep): step is ReadStep {
  return !(step instanceof Uint8Array) && step.kind === 'read';
}

/** Suspends the command until `reading` has resolved, and returns its bytes. */
export function* awaitRead(reading: Promise<Uint8Array>): ApplySteps<Uint8Array> {
  const result: { bytes?: Uint8Array } = {};
  yield { kind: 'read', finished: reading.then((bytes) => (result.bytes = bytes)) };
  if (result.bytes === undefined)
    throw new Error('a command was resumed before its read had finished');
  return result.bytes;
}
