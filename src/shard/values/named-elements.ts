/**
 * Elements with names: fields of a hash, members of a set or sorted set. In memory are those that have
 * changed, or all where none are stored. Stored ones lie in the order of a hash of their names: so a number can say how
 * far a scan has come, on every replica alike.
 */
import { crc32 } from 'node:zlib';
import type { Awaitable } from './awaitable.js';
import { nameOf } from './packed.js';
import { scatter } from './mix-hash.js';
import type { ElementId, ElementRange, StoredElement, StoredElements } from './stored-elements.js';
import type { ElementChange, StoredHead } from './collection-value.js';

export interface NamedElement {
  readonly name: Buffer;
  readonly content: Buffer;
}

export interface ElementScan {
  readonly elements: readonly NamedElement[];
  /** Cursor of the next page; 0: the scan is at its end. */
  readonly next: number;
}

const hashBytes = 4;
const hashes = 2 ** 32;
const pageLength = 500;
/** They lie unevenly, so one of the next few is chosen. */
const neighbours = 16;

export abstract class NamedElements {
  readonly first = 0;
  changes = 0;
  size = 0;
  byteLength = 0;
  readonly stored: StoredElements | undefined;
  /** Undefined: it was stored, and is gone. */
  private readonly known = new Map<string, NamedElement | undefined>();
  /** The stored element that was read last: who changes it asks for it again. */
  private read: { readonly key: string; readonly content: Buffer | undefined } | undefined;

  constructor(head?: StoredHead) {
    this.stored = head?.elements;
    this.size = head?.size ?? 0;
    this.byteLength = head?.byteLength ?? 0;
  }

  /** Bytes of an element as the collection is encoded. */
  protected abstract bytesOf(element: NamedElement): number;

  protected find(name: Buffer): NamedElement | undefined {
    const key = nameOf(name);
    const known = this.known.get(key);
    if (known !== undefined || this.stored === undefined || this.known.has(key)) return known;
    if (this.read?.key !== key) this.read = { key, content: this.stored.get(idOfName(name)) };
    const { content } = this.read;
    return content && { name, content };
  }

  /** Tells whether the element is in memory, or was stored and is gone. */
  protected hasChanged(name: Buffer): boolean {
    return this.known.has(nameOf(name));
  }

  /** Returns whether the element is new. */
  protected put(element: NamedElement): boolean {
    const old = this.find(element.name);
    this.replace(old, element);
    return old === undefined;
  }

  /** Who names many elements leaves turns to others: wait for it before each `find`. */
  protected turn(): Promise<void> | undefined {
    return this.stored?.turn();
  }

  /** Returns whether there was such an element. */
  async delete(name: Buffer): Promise<boolean> {
    await this.turn();
    const old = this.find(name);
    if (old !== undefined) this.remove(old);
    return old !== undefined;
  }

  /** `old`: the element of that name, if there is one. */
  protected replace(old: NamedElement | undefined, element: NamedElement): void {
    this.known.set(nameOf(element.name), element);
    this.byteLength += this.bytesOf(element) - (old === undefined ? 0 : this.bytesOf(old));
    this.size += old === undefined ? 1 : 0;
    this.changes++;
  }

  protected remove(old: NamedElement): void {
    if (this.stored === undefined) this.known.delete(nameOf(old.name));
    else this.known.set(nameOf(old.name), undefined);
    this.byteLength -= this.bytesOf(old);
    this.size--;
    this.changes++;
  }

  protected inMemory(): NamedElement[] {
    return [...this.known.values()].filter((element) => element !== undefined);
  }

  protected all(): Awaitable<readonly NamedElement[]> {
    return this.stored === undefined ? this.inMemory() : this.readAll(this.stored);
  }

  private async readAll(stored: StoredElements): Promise<readonly NamedElement[]> {
    const elements = this.inMemory();
    for await (const page of pagesOf(stored, {}, pageLength))
      for (const element of this.unchanged(page)) elements.push(element);
    return elements;
  }

  /** An element by chance, which is a number from 0 to below 1; undefined: there is none. */
  protected one(chance: number): Awaitable<NamedElement | undefined> {
    const place = chance * this.size;
    const own = this.inMemory();
    if (this.stored === undefined || place < own.length) return own[Math.floor(place)];
    const rest = (place - own.length) / (this.size - own.length);
    return this.oneStored(this.stored, rest * hashes);
  }

  private async oneStored(
    stored: StoredElements,
    place: number,
  ): Promise<NamedElement | undefined> {
    const start = idOfHash(Math.floor(place));
    // Behind the last one comes the first.
    for (const range of [{ from: start }, { to: start }])
      for await (const page of pagesOf(stored, range, neighbours)) {
        const found = this.unchanged(page);
        if (found.length > 0) return found[Math.floor((place % 1) * found.length)];
      }
    return undefined;
  }

  /** About `count` elements from where `cursor` says; 0: from the beginning. */
  scan(cursor: number, count: number): Awaitable<ElementScan> {
    if (this.stored === undefined) return { elements: this.inMemory(), next: 0 };
    if (cursor >= hashes) return { elements: [], next: 0 };
    return this.scanStored(this.stored, cursor, Math.min(count, pageLength));
  }

  private async scanStored(
    stored: StoredElements,
    cursor: number,
    count: number,
  ): Promise<ElementScan> {
    const first = await stored.page({ from: idOfHash(cursor), lengthMax: count });
    const last = first.at(-1);
    const end = last === undefined ? hashes : last.id.readUInt32BE() + 1;
    const elements = [...this.unchanged(first)];
    if (last !== undefined) {
      // All with the hash of the last one belong to this page.
      const rest = { from: behind(last.id), to: end === hashes ? undefined : idOfHash(end) };
      for await (const page of pagesOf(stored, rest, count)) elements.push(...this.unchanged(page));
    }
    for (const element of this.inMemory()) {
      const hash = hashOf(element.name);
      if (hash >= cursor && hash < end) elements.push(element);
    }
    return { elements, next: end % hashes };
  }

  *elementChanges(): Generator<ElementChange> {
    for (const [key, element] of this.known)
      yield { id: idOfName(Buffer.from(key, 'latin1')), content: element?.content };
  }

  private unchanged(page: readonly StoredElement[]): readonly NamedElement[] {
    return page
      .map(({ id, content }) => ({ name: nameOfId(id), content }))
      .filter(({ name }) => !this.hasChanged(name));
  }
}

/** The pages of a range, one behind the other. */
async function* pagesOf(
  stored: StoredElements,
  { from, to }: Pick<ElementRange, 'from' | 'to'>,
  lengthMax: number,
): AsyncGenerator<readonly StoredElement[]> {
  let page = await stored.page({ from, to, lengthMax });
  for (let last = page.at(-1); last !== undefined; last = page.at(-1)) {
    yield page;
    page = await stored.page({ from: behind(last.id), to, lengthMax });
  }
}

const hashOf = (name: Uint8Array): number => scatter(crc32(name));

function idOfHash(hash: number): ElementId {
  const id = Buffer.allocUnsafe(hashBytes);
  id.writeUInt32BE(hash);
  return id;
}

export function idOfName(name: Uint8Array): ElementId {
  return Buffer.concat([idOfHash(hashOf(name)), name]);
}

export function nameOfId(id: ElementId): Buffer {
  return id.subarray(hashBytes);
}

function behind(id: ElementId): ElementId {
  return Buffer.concat([id, Buffer.of(0)]);
}
