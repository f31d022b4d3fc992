/** The Redis set type: an unordered collection of unique members. */
import { noBytes } from '../../runtime/bytes.js';
import type { CollectionValue, CollectionMetadata } from './collection-value.js';
import { NamedElements, type NamedElement } from './named-elements.js';
import { packedBytes, PackedReader, PackedWriter } from './packed.js';
import { cheapStepUnits } from './work-meter.js';

export class SetValue extends NamedElements implements CollectionValue {
  readonly type = 'set';

  static decode(bytes: Uint8Array): SetValue {
    const set = new SetValue();
    const members: NamedElement[] = [];
    for (const reader = new PackedReader(bytes); !reader.isDone;)
      members.push({ name: reader.readElement(), content: noBytes });
    set.loadPacked(members, bytes.length);
    return set;
  }

  static open(metadata: CollectionMetadata): SetValue {
    return new SetValue(metadata);
  }

  encode(): Buffer {
    const writer = new PackedWriter();
    for (const { name } of this.listPacked()) writer.writeElement(name);
    return writer.finish();
  }

  async has(member: Buffer): Promise<boolean> {
    await this.prepareFind(member);
    return this.find(member) !== undefined;
  }

  /** Adds a member and returns whether it is new. */
  async add(member: Buffer): Promise<boolean> {
    await this.prepareFind(member);
    return this.find(member) === undefined && this.put({ name: member, content: noBytes });
  }

  /** Picks a member using `random` in [0, 1). Returns undefined if the set is empty. */
  async pickRandom(random: number): Promise<Buffer | undefined> {
    return (await this.pickElement(random))?.name;
  }

  async members(): Promise<readonly Buffer[]> {
    return this.work.map(await this.listAll(), ({ name }) => name, cheapStepUnits);
  }

  /** Works like `members`, but yields pages, which do not count against the job's read limit. */
  async *iterate(): AsyncGenerator<readonly Buffer[]> {
    for await (const page of this.iterateElements('names')) yield page.map(({ name }) => name);
  }

  protected override measureElement({ name }: NamedElement): number {
    return packedBytes(name);
  }
}
