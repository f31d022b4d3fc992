/** The Redis hash type: a map from field names to values. */
import type { CollectionValue, CollectionMetadata } from './collection-value.js';
import { NamedElements, type NamedElement } from './named-elements.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import { cheapStepUnits } from './work-meter.js';

export type Field = readonly [name: Buffer, value: Buffer];

export class HashValue extends NamedElements implements CollectionValue {
  readonly type = 'hash';

  static decode(bytes: Uint8Array): HashValue {
    const hash = new HashValue();
    for (const reader = new PackedReader(bytes); !reader.isDone;)
      hash.put({ name: reader.readElement(), content: reader.readElement() });
    hash.changes = 0;
    return hash;
  }

  static open(metadata: CollectionMetadata): HashValue {
    return new HashValue(metadata);
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const { name, content } of this.listPacked()) {
      writer.writeElement(name);
      writer.writeElement(content);
    }
    return writer.finish();
  }

  async get(name: Buffer): Promise<Buffer | undefined> {
    await this.prepareFind(name);
    return this.find(name)?.content;
  }

  /** Sets a field and returns whether it is new. */
  async set(name: Buffer, value: Buffer): Promise<boolean> {
    await this.prepareFind(name);
    return this.put({ name, content: value });
  }

  /** Picks a field using `random` in [0, 1). Returns undefined if the hash is empty. */
  async pickRandom(random: number): Promise<Field | undefined> {
    const field = await this.pickElement(random);
    return field && toField(field);
  }

  async entries(): Promise<readonly Field[]> {
    return this.work.map(await this.listAll(), toField, cheapStepUnits);
  }

  protected override measureElement({ name, content }: NamedElement): number {
    return packedBytes(name) + packedBytes(content);
  }
}

const toField = ({ name, content }: NamedElement): Field => [name, content];
