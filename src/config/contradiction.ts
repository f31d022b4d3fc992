/**
 * Manages contradiction.json, which marks the data directory of a node that has stopped because a leader
 * contradicted one of its committed entries.
 *
 * Invariant: while the file exists, no node starts from the directory, and nothing deletes it. It may hold the
 * only copy of acknowledged writes, which a running node would sooner or later replace with the leader's
 * history. Only `quorate recover apply` removes the file, once a forced recovery has chosen one history.
 */
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { z } from 'zod';
import { messageOf } from '../runtime/errors.js';
import { readCheckedJson, syncDirectory, writeCheckedJson } from './durable-file.js';

const contradictionFile = 'contradiction.json';

const contradictionSchema = z.object({
  group: z.number().int(),
  generation: z.number().int(),
  /** The index of the committed entry that the leader lacks. */
  index: z.number().int(),
  leaderNode: z.number().int(),
});

export type Contradiction = Readonly<z.output<typeof contradictionSchema>>;

/** Stops a node whose committed entry a leader has contradicted, and every later start of it. */
export class HistoryContradicted extends Error {
  override readonly name = 'HistoryContradicted';
  readonly contradiction: Contradiction;

  constructor(contradiction: Contradiction) {
    const { group, index, leaderNode } = contradiction;
    super(
      `group ${group} has two histories: this node has committed entry ${index}, which the leader on node ` +
        `${leaderNode} lacks. KEEP THIS DATA DIRECTORY: it is not at fault, and may hold the only copy of ` +
        'acknowledged writes, which a damaged or outdated disk of another node has lost. This node stays ' +
        'stopped until you choose a history: stop the clients, and then either continue from this node with ' +
        '`quorate recover plan --keep-contradicted`, or replace it and lose those writes. See "Two histories" ' +
        'in docs/operate/recovery.md',
    );
    this.contradiction = contradiction;
  }
}

export function writeContradiction(directory: string, contradiction: Contradiction): void {
  writeCheckedJson(join(directory, contradictionFile), JSON.stringify(contradiction));
}

/** Returns undefined if the directory is not marked. Throws if the mark is unreadable. */
export function readContradiction(directory: string): Contradiction | undefined {
  const path = join(directory, contradictionFile);
  if (!existsSync(path)) return undefined;
  try {
    return contradictionSchema.parse(JSON.parse(readCheckedJson(path)));
  } catch (error) {
    throw new Error(
      `${path} is damaged or unreadable: ${messageOf(error)}. Keep this data directory, which may hold the ` +
        'only copy of acknowledged writes. Check the owner and permissions of the file. If it is damaged, ' +
        'copy the directory, delete the file and start the node, which then compares its log again',
      { cause: error },
    );
  }
}

/** Throws `HistoryContradicted` if the directory is marked. */
export function refuseIfContradicted(directory: string): void {
  const contradiction = readContradiction(directory);
  if (contradiction !== undefined) throw new HistoryContradicted(contradiction);
}

export function removeContradiction(directory: string): void {
  rmSync(join(directory, contradictionFile));
  syncDirectory(directory);
}
