/**
 * Converts collections of any size to and from their packed encoding, for Quorate's own payloads.
 * Unlike the collections' own `encode` and `decode`, which serve small records, these functions yield.
 */
import { requireWithinBudget } from '../../../config/job-budget.js';
import { newCollection } from '../../../shard/values/collections.js';
import { PackedReader, PackedWriter } from '../../../shard/values/packed.js';
import type { Collection, CollectionType } from '../../../shard/values/value.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { fieldExpiryMsMax } from '../../../shard/values/hash-value.js';

/** The type name in the payload of a hash with expiring fields. Each value is then followed by its expiry. */
export const expiringHashType = 'expiring-hash';

/** Rejects with KvError if the collection is too large to read. */
export async function packCollection(value: Collection): Promise<Buffer> {
  const { work } = value;
  switch (value.type) {
    case 'hash':
      return packItems(
        await value.entries(),
        (field) => (value.expiringCount > 0 ? field : field.slice(0, 2)),
        work,
      );
    case 'set':
      return packItems(await value.members(), (member) => [member], work);
    case 'list':
      return packItems(await value.slice(0, value.size), (element) => [element], work);
    case 'zset':
      return packItems(await value.select({}), ({ score, member }) => [score, member], work);
    case 'stream':
      return packItems((await value.copy()).listPackedStrings(), (string) => [string], work);
  }
}

async function packItems<T>(
  items: Iterable<T>,
  listParts: (item: T) => readonly (Buffer | number)[],
  work: WorkMeter,
): Promise<Buffer> {
  const slices: Buffer[] = [];
  let writer = new PackedWriter();
  for (const item of items)
    for (const part of listParts(item)) {
      if (typeof part === 'number') {
        writer.writeScore(part);
        continue;
      }
      writer.writeElement(part);
      if (!work.charge(cheapStepUnits + part.length / bytesPerUnit)) continue;
      slices.push(writer.finish());
      writer = new PackedWriter();
      await work.pause();
    }
  return Buffer.concat([...slices, writer.finish()]);
}

/** Rejects with RangeError if the bytes are malformed, and with KvError if no job could store them. */
export async function unpackCollection(
  type: CollectionType | typeof expiringHashType,
  bytes: Buffer,
  work: WorkMeter,
): Promise<Collection> {
  const hasExpiries = type === expiringHashType;
  const value = newCollection(hasExpiries ? 'hash' : type, work);
  if (value.type === 'stream') {
    await work.forEach(value.unpack(bytes), (size) => requireWithinBudget('records', size));
    return value;
  }
  for (const reader = new PackedReader(bytes); !reader.isDone;) {
    if (value.type === 'hash')
      await value.set(
        reader.readElement(),
        reader.readElement(),
        hasExpiries ? readFieldExpiry(reader) : 0,
      );
    else if (value.type === 'set') await value.add(reader.readElement());
    else if (value.type === 'list') await value.splice(value.size, 0, [reader.readElement()]);
    else {
      const score = reader.readScore();
      if (Number.isNaN(score)) throw new RangeError('a score that is not a number');
      await value.set(reader.readElement(), score);
    }
    requireWithinBudget('records', value.size);
  }
  return value;
}

function readFieldExpiry(reader: PackedReader): number {
  const ms = reader.readScore();
  if (Number.isInteger(ms) && ms >= 0 && ms <= fieldExpiryMsMax) return ms;
  throw new RangeError(`a field expires at ${ms}`);
}
