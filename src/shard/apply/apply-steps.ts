/** The steps in which a command is applied, so that its records can be loaded one by one. */
import type { ElementMutation, Receipt } from './commands/optimistic-commit.js';
import type { RecordId } from './state/overlay.js';

/**
 * A generator that yields each key, element mutation, receipt or record before using it, so that
 * the caller can load the records needed for it. For a key, these include the session record.
 * Earlier records may be evicted at each yield.
 */
export type ApplySteps<T> = Generator<ApplyStep, T, void>;
export type ApplyStep = Uint8Array | ElementMutation | Receipt | RecordStep;

/** Asks for a record that the command does not name, such as the members of a lease. */
export interface RecordStep {
  readonly kind: 'record';
  readonly id: RecordId;
}
