/**
 * Keeps Quorate equal to one Redis server, after its snapshot has been copied. It works in *rounds*: a round
 * reads a part of the replication stream, and then brings each key that this part has changed up to date.
 *
 * A changed key is normally copied again, with DUMP, instead of replaying its commands. A copy is safe to
 * repeat, works for any command, restores a key that expired in Quorate while the import lagged, and
 * turns many writes into one. Only large values are updated in place (`key-update.ts`). The offset at which
 * such a value was copied is recorded, so that earlier commands are not applied to it again.
 */
import { copyBytes, MiB } from '../../../runtime/bytes.js';
import { runWorkers } from '../../../runtime/parallel.js';
import type { KeySelection } from '../key-selection.js';
import { applyUpdate } from './apply-update.js';
import type { Change, ChangeReader } from './change-reader.js';
import type { ClientWrite } from './followed-server.js';
import { KeyCopier, type CopierOptions, type SourceKey } from './key-copier.js';
import { KeyUpdate } from './key-update.js';

export interface MirrorOptions extends CopierOptions {
  readonly selection: KeySelection;
}

interface ChangedKey extends SourceKey {
  /** The changes to apply in place, or undefined if the whole value must be copied again. */
  update: KeyUpdate | undefined;
}

/** A round ends at this many changed keys, which bounds its memory. */
const roundKeysMax = 50_000;
/** A round ends after this many bytes of changes, which bounds its memory if they are large. */
const roundBytesMax = 16 * MiB;
/** Redis also sends these commands when a key or field expires, so they do not prove that a client writes. */
const expiryCommands = /^(del|unlink|hdel)$/;

export class ServerMirror {
  readonly copier: KeyCopier;
  /** The number of key updates so far. A key counts once for each round in which it has changed. */
  updateCount = 0;
  /** The latest client write to an imported key. Its position is a replication offset. */
  lastWrite: ClientWrite | undefined;
  private readonly options: MirrorOptions;
  /** The streams on which a trim with ACKED was replayed since their last copy, so they may differ from the source. The map's keys are their names in Quorate. */
  private readonly inexactKeys = new Map<string, SourceKey>();

  constructor(options: MirrorOptions) {
    this.options = options;
    this.copier = new KeyCopier(options, true);
  }

  /** Applies the stream up to `endOffset`, or up to the limits of a round. */
  async runRound(changes: Pick<ChangeReader, 'read' | 'offset'>, endOffset: number): Promise<void> {
    const changed = new Map<string, ChangedKey>();
    const offsetMax = Math.min(endOffset, changes.offset + roundBytesMax);
    while (changes.offset < offsetMax && changed.size < roundKeysMax)
      this.noteChange(await changes.read(), changed);
    const { concurrency, openSource, target } = this.options;
    const keysToCopy: ChangedKey[] = [];
    await runWorkers(concurrency, changed.values(), async (entries) => {
      for (const entry of entries) {
        const { database, key, name, update } = entry;
        const isApplied =
          update !== undefined &&
          (await applyUpdate(update, {
            source: await openSource(database),
            key,
            target,
            stored: Buffer.from(name, 'latin1'),
          }));
        if (isApplied) await this.recordUpdate(entry, update);
        else keysToCopy.push(entry);
      }
    });
    await this.copy(keysToCopy);
  }

  /**
   * Copies the streams again that may differ from the source. It must not run during a round.
   * Rounds do not copy them, because a client may trim with every write, and each DUMP blocks the source.
   */
  copyInexactKeys(): Promise<void> {
    return this.copy([...this.inexactKeys.values()]);
  }

  private copy(keys: readonly SourceKey[]): Promise<void> {
    return this.copier.copy(keys, ({ name }) => {
      this.updateCount++;
      this.inexactKeys.delete(name);
    });
  }

  private async recordUpdate({ database, key, name }: SourceKey, update: KeyUpdate): Promise<void> {
    this.updateCount++;
    await this.copier.recordGrowth({ database, key, name }, update.bytes);
    // The key is copied, because it is a view that keeps a whole chunk of the replication stream alive.
    if (update.isInexact) this.inexactKeys.set(name, { database, key: copyBytes(key), name });
  }

  private noteChange(change: Change, changed: Map<string, ChangedKey>): void {
    for (const { database, key } of change.keys) {
      const name = this.options.selection.findStoredKey(database, key)?.toString('latin1');
      if (name === undefined) continue;
      if (!expiryCommands.test(change.name)) this.lastWrite = { position: change.offset, key };
      const large = this.copier.largeValues.get(name);
      if (large !== undefined && change.offset <= large.offset) continue;
      const entry = changed.get(name) ?? {
        database,
        key,
        name,
        // Without the offset of its copy, it is unknown which commands a value already reflects.
        update: large !== undefined && large.offset >= 0 ? new KeyUpdate(large.type) : undefined,
      };
      if (entry.update?.add(change, key) === false) entry.update = undefined;
      changed.set(name, entry);
    }
  }
}
