/**
 * Writes the collections of `kv load`. Parts are appended to a temporary copy (collection-steps.ts), which
 * the last one renames. Unless the load replaces keys, that is a RENAMENX. If the key exists, it is then
 * compared with the copy, in which the server has already normalized scores and repeated elements.
 */
import type { CollectionPart, CollectionType, DumpItem } from '../../backup/values/dump-item.js';
import type { QuorateClient } from '../../client/index.js';
import { toBytes } from '../../rdb/format.js';
import { asBuffer, KiB, noBytes, toMapKey } from '../../runtime/bytes.js';
import { messageOf } from '../../runtime/errors.js';
import { UsageError } from '../output.js';
import { mayHaveExpired } from '../redis/expiry.js';
import { encodePayload } from '../redis/restore-payload.js';
import {
  createElementServer,
  formatKey,
  parseBulkStrings,
  requireSuccessReply,
} from './collection-parts.js';
import {
  buildAppendCommands,
  buildCleanupCommands,
  buildRenameCommands,
  createTemporaryKey,
  groupIntoBatches,
  otherSlotMessage,
  splitIntoElements,
  temporaryKeyExpiredMessage,
  temporaryKeyTtlMs,
  writeAttemptsMax,
  type Argv,
  type Expiry,
} from './collection-steps.js';
import { compareContents } from './compare-keys.js';
import type { ElementServer } from './element-reader.js';

/** What has become of a record. It counts as loaded also if its key had the same contents already. */
export type Outcome = 'loaded' | 'expired' | 'conflict';

/** The result of comparing a record with the key that has refused it. */
export type Comparison = Outcome | 'vanished';

/** The temporary key of a collection whose last part is yet to come. */
interface Copy {
  readonly key: Uint8Array;
  readonly name: Buffer;
  partCount: number;
  elementCount: number;
}

/** Each element takes at least six bytes of a part, so one of this size has few enough for a single RESTORE. */
const packedBytesMax = 16 * KiB;
const absentCopyReply = '-ERR no such key';

/** The calls for one key must not overlap. */
export class CollectionWriter {
  private readonly client: QuorateClient;
  private readonly replaces: boolean;
  private readonly copiesByKey = new Map<string, Copy>();
  private server: ElementServer | undefined;

  constructor(client: QuorateClient, replaces: boolean) {
    this.client = client;
    this.replaces = replaces;
  }

  async append(
    { key, value }: DumpItem,
    { type, number, fieldExpiriesMs }: CollectionPart,
  ): Promise<void> {
    const copy =
      number === 1
        ? { key, name: createTemporaryKey(key), partCount: 0, elementCount: 0 }
        : this.copiesByKey.get(toMapKey(key));
    if (copy?.partCount !== number - 1)
      throw new UsageError(`${formatKey(key)}: part ${number} does not follow part ${number - 1}`);
    this.copiesByKey.set(toMapKey(key), copy);
    const strings = parseBulkStrings(asBuffer(value));
    if (fieldExpiriesMs !== undefined && 2 * fieldExpiriesMs.length !== strings.length)
      throw new UsageError(`${formatKey(key)}: part ${number} needs one expiry for each field`);
    const elements = splitIntoElements(type, strings).map((element, at) =>
      fieldExpiriesMs?.[at] ? [...element, toBytes(fieldExpiriesMs[at])] : element,
    );
    for await (const step of groupIntoBatches(type, elements)) {
      const commands = buildAppendCommands(copy.name, type, step, copy.elementCount);
      const [found] = await this.execute(key, copy.name, commands);
      if (copy.elementCount > 0 && found !== ':1')
        throw new UsageError(`${formatKey(key)}: ${temporaryKeyExpiredMessage}`);
      copy.elementCount += step.length;
    }
    copy.partCount = number;
  }

  /** Gives a complete copy its key. `expiry` is undefined if the collection has expired. */
  async finish(
    key: Uint8Array,
    type: CollectionType,
    expiry: Expiry | undefined,
  ): Promise<Outcome> {
    const copy = this.copiesByKey.get(toMapKey(key));
    if (copy === undefined) throw new RangeError('a collection without parts');
    this.copiesByKey.delete(toMapKey(key));
    const outcome =
      expiry === undefined || copy.elementCount === 0
        ? 'expired'
        : await this.place(copy, type, expiry);
    if (outcome === 'renamed') return 'loaded';
    await this.client.delete({ key: copy.name });
    return outcome;
  }

  /** Compares a key with a line that holds a DUMP payload. Equal contents can have different payloads. */
  async comparePayload(item: DumpItem): Promise<Comparison> {
    const { key, value } = item;
    const name = createTemporaryKey(key);
    await this.execute(key, name, [
      buildRestoreCommand(name, value, { ttlMs: temporaryKeyTtlMs }, false),
    ]);
    const comparison = await this.compare(key, name, item);
    await this.client.delete({ key: name });
    return comparison;
  }

  /** If collections have been begun but not finished, deletes their copies and rejects with UsageError. */
  async requireComplete(): Promise<void> {
    for (const { name } of this.copiesByKey.values()) await this.client.delete({ key: name });
    const [copy] = this.copiesByKey.values();
    if (copy !== undefined)
      throw new UsageError(
        `${formatKey(copy.key)} was not loaded, because the input lacks its part ${copy.partCount + 1}`,
      );
  }

  /** Gives the key the contents of its copy, or compares the two. Only a rename removes the copy. */
  private async place(
    copy: Copy,
    type: CollectionType,
    expiry: Expiry,
  ): Promise<Outcome | 'renamed'> {
    for (let attempt = 1; attempt <= writeAttemptsMax; attempt++) {
      const reply = await this.rename(copy, type, expiry).catch((error: unknown) => {
        if (!messageOf(error).startsWith(otherSlotMessage)) throw error;
        return this.moveToPin(copy, type, expiry);
      });
      if (reply === absentCopyReply) return 'expired';
      if (reply === '+OK' || reply === ':1') return 'renamed';
      const comparison = await this.compare(copy.key, copy.name, expiry);
      if (comparison !== 'vanished') return comparison;
    }
    return 'conflict';
  }

  /** Resolves to the reply of the rename. */
  private async rename(
    { key, name }: Copy,
    type: CollectionType,
    expiry: Expiry,
  ): Promise<string | undefined> {
    const replies = await this.execute(key, name, [
      ['EXISTS', name],
      ...buildRenameCommands(asBuffer(key), name, type, expiry, this.replaces),
    ]);
    if (replies[0] !== ':1')
      throw new UsageError(`${formatKey(key)}: ${temporaryKeyExpiredMessage}`);
    return replies.at(-2);
  }

  /**
   * Works like `rename` for a key whose pin does not include its copy. KV.Command reaches only one
   * slot, so RENAME cannot do that.
   */
  private async moveToPin(
    { key, name }: Copy,
    type: CollectionType,
    expiry: Expiry,
  ): Promise<string | undefined> {
    const replies = await this.client.commands(name, [
      ...buildCleanupCommands(name, type),
      ['DUMP', name],
    ]);
    const dumped = requireSuccessReply(key, replies.at(-1) ?? noBytes);
    if (dumped.toString('latin1', 0, 3) === '$-1') return absentCopyReply;
    const [payload = noBytes] = parseBulkStrings(dumped);
    const [reply] = await this.execute(key, key, [
      buildRestoreCommand(key, payload, expiry, this.replaces),
    ]);
    if (reply === '+OK') await this.client.delete({ key: name });
    return reply;
  }

  private async compare(
    key: Uint8Array,
    copy: Buffer,
    { expiresAtMs = 0 }: Expiry,
  ): Promise<Comparison> {
    this.server ??= createElementServer(this.client);
    const contents = await compareContents(this.server, asBuffer(key), copy);
    if (contents === 'equal') return 'loaded';
    if (mayHaveExpired(expiresAtMs)) return 'expired';
    return contents === 'vanished' ? contents : 'conflict';
  }

  /** Executes a transaction in the slot of `target`. An error reply names `key`. */
  private async execute(
    key: Uint8Array,
    target: Uint8Array,
    commands: readonly Argv[],
  ): Promise<readonly string[]> {
    const replies = await this.client.commands(target, commands);
    return replies.map((reply) => {
      const text = asBuffer(reply).toString().trimEnd();
      if (text !== absentCopyReply && !isRefusal(reply)) requireSuccessReply(key, reply);
      return text;
    });
  }
}

/**
 * Converts a small collection of one part to a payload, which RESTORE writes in one commit and without a
 * copy. Returns any other item unchanged.
 */
export function packSmallCollection(line: DumpItem): DumpItem {
  const { part, ...item } = line;
  if (part?.number !== 1 || !part.isLast || item.value.length > packedBytesMax) return line;
  const { type, fieldExpiriesMs } = part;
  if (type === 'stream' || fieldExpiriesMs !== undefined) return line;
  const elements = splitIntoElements(type, parseBulkStrings(asBuffer(item.value)));
  // The server reports an incomplete pair, which a payload would hide.
  const width = type === 'hash' || type === 'zset' ? 2 : 1;
  return elements.at(-1)?.length === width
    ? { ...item, value: encodePayload(type, elements) }
    : line;
}

/** Returns true for the reply of a SET NX or a RESTORE whose key exists. */
export function isRefusal(reply: Uint8Array): boolean {
  return /^(\$-1|-BUSYKEY)/.test(asBuffer(reply).toString('latin1', 0, 8));
}

export function buildRestoreCommand(
  key: Uint8Array,
  payload: Uint8Array,
  { expiresAtMs = 0, ttlMs = 0 }: Expiry,
  replaces: boolean,
): Argv {
  const options = [...(expiresAtMs > 0 ? ['ABSTTL'] : []), ...(replaces ? ['REPLACE'] : [])];
  return ['RESTORE', asBuffer(key), String(expiresAtMs || ttlMs), asBuffer(payload), ...options];
}
