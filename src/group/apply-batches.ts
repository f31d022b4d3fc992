/** Divides committed entries into apply batches, each of which is one engine write. */
import { EntryKind, type Entry } from '../../raft/index.js';
import type { StateMachine } from './state-machine.js';

export interface ApplyBatch {
  readonly entries: readonly Entry[];
  /** True if the last entry requests a hash of the state at exactly its index. */
  readonly endsWithHash: boolean;
}

/** Ends a batch after each hash request, and before and after each command that needs its own. */
export function splitIntoBatches(
  entries: readonly Entry[],
  machine: Pick<StateMachine<unknown>, 'isHashRequest' | 'needsOwnBatch'>,
): readonly ApplyBatch[] {
  const batches: ApplyBatch[] = [];
  let from = 0;
  const endBatchBefore = (at: number, endsWithHash: boolean): void => {
    if (at > from) batches.push({ entries: entries.slice(from, at), endsWithHash });
    from = at;
  };
  for (const [at, { kind, data }] of entries.entries()) {
    if (kind !== EntryKind.command) continue;
    if (machine.isHashRequest(data)) endBatchBefore(at + 1, true);
    else if (machine.needsOwnBatch?.(data) === true) {
      endBatchBefore(at, false);
      endBatchBefore(at + 1, false);
    }
  }
  endBatchBefore(entries.length, false);
  return batches;
}
