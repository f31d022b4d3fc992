/** A set of members. */
import { NamedElements, type NamedElement } from './named-elements.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import type { CollectionValue, CollectionMetadata } from './collection-value.js';

const emptyContent = Buffer.alloc(0);

export class SetValue extends NamedElements implements CollectionValue {
  readonly type = 'set';

  static decode(bytes: Uint8Array): SetValue {
    const set = new SetValue();
    for (const reader = new PackedReader(bytes); !reader.isDone;)
      set.put({ name: reader.readElement(), content: emptyContent });
    set.changes = 0;
    return set;
  }

  static open(metadata: CollectionMetadata): SetValue {
    return new SetValue(metadata);
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const { name } of this.listInMemory()) writer.writeElement(name);
    return writer.finish();
  }

  async has(member: Buffer): Promise<boolean> {
    await this.yieldIfDue();
    return this.find(member) !== undefined;
  }

  /** Returns whether the member is new. */
  async add(member: Buffer): Promise<boolean> {
    await this.yieldIfDue();
    return this.find(member) === undefined && this.put({ name: member, content: emptyContent });
  }

  /** A member by chance, which is a number from 0 to below 1; undefined: there is none. */
  async pickRandom(random: number): Promise<Buffer | undefined> {
    return (await this.pickElement(random))?.name;
  }

  async members(): Promise<readonly Buffer[]> {
    return (await this.listAll()).map(({ name }) => name);
  }

  protected override measureElement({ name }: NamedElement): number {
    return packedBytes(name);
  }
}
