/**
 * The extra reply in which a job tells a tracking client's node which undeclared keys its scripts have
 * read. That node could not track them before the read, and may have missed a change since. So it
 * invalidates them right after the script's reply.
 */
import { KiB, toMapKey } from '../../runtime/bytes.js';
import { toStoredKey } from '../../slots/databases.js';
import { extractKeys, type Command } from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import { decodeReply } from '../protocol/reply-reader.js';
import { array, bulk, nil, type Reply } from '../protocol/reply.js';
import type { Invalidation } from '../tracking/client-tracking.js';

/** If the names take more than this, the client's whole cache is invalidated instead. */
const namesBytesMax = 64 * KiB;
const nameOverheadBytes = 16;

export function runsScript({ command }: { readonly command: Command }): boolean {
  return command.kind === 'slot' && command.loadsKeys && command.group === 'scripting';
}

export class ScriptReads {
  /** The stored keys that a script has declared, and those that are already in `names`. */
  private readonly known = new Set<string>();
  private readonly names: Buffer[] = [];
  private bytes = 0;

  constructor(scripts: readonly { command: Command; argv: Argv }[], database: number) {
    for (const { command, argv } of scripts)
      for (const name of extractKeys(command, argv))
        this.known.add(toMapKey(toStoredKey(database, name)));
  }

  add(names: readonly Buffer[], database: number): void {
    for (const name of names) {
      if (this.bytes > namesBytesMax) return;
      const storedKey = toMapKey(toStoredKey(database, name));
      if (this.known.has(storedKey)) continue;
      this.known.add(storedKey);
      this.names.push(Buffer.from(name));
      this.bytes += name.length + nameOverheadBytes;
    }
  }

  toReply(): Reply {
    return this.bytes > namesBytesMax ? nil : array(this.names.map((name) => bulk(name)));
  }
}

/** The report is missing if the replies come from a receipt, or from a leader of release 0.6.0. */
export function decodeScriptReads(report: Reply | undefined): Invalidation {
  const decoded = report && decodeReply(report);
  if (decoded?.kind !== 'array') return 'all';
  return decoded.items.flatMap((item) => (item.kind === 'bulk' ? [toMapKey(item.value)] : []));
}
