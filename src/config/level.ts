/**
 * The cluster level: which log codes and stored formats a cluster may use. A program stops at a code that
 * it does not know, so a new one is proposed only from its level on, and `quorate cluster upgrade` raises
 * the level once every node runs a program that knows it. `apply` never looks at the level: for one entry
 * it does the same on every node (R41, D16).
 */
import { KvError } from '../errors.js';

/** Level of the programs that do not name one, and of a cluster that was never upgraded. */
export const firstLevel = 3;

/** The highest level whose codes and formats this program knows. */
export const programLevel = 5;

/** Level from a message: 0 stands for a field that was not sent. */
export function levelSaid(level = 0): number {
  return level === 0 ? firstLevel : level;
}

/**
 * Error for a request that needs codes of a higher level than the cluster has; undefined: it may go on.
 * `what` begins the sentence: 'a lease'. Asked before anything is proposed.
 */
export function belowLevel(
  what: string,
  { has, needs }: { readonly has: number; readonly needs: number },
): KvError | undefined {
  if (has >= needs) return undefined;
  return new KvError(
    `${what} needs cluster level ${needs}, and this cluster has level ${has}: install this program on all ` +
      'nodes, then run `quorate cluster upgrade`',
    { code: 'KV_UNIMPLEMENTED', outcome: 'notApplied' },
  );
}
