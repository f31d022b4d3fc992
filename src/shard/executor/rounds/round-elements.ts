/**
 * Reads the elements of an expanded collection from a slot that a round has reserved. Each read may
 * be a call to another node, so elements are fetched together where the next ones are predictable.
 * For example, HMGET of 1,000 fields needs one call.
 */
import { KeyKind, prefixUpperBound } from '../../../../storage/index.js';
import { KiB, MiB } from '../../../bytes.js';
import type { SlotSnapshot } from '../../transactions/job.js';
import { collectionIdBytes, decodeElementContent } from '../../values/element-codec.js';
import { toMapKey } from '../../values/packed.js';
import {
  toBuffer,
  type CleanupBudget,
  type ElementBudget,
  type ElementId,
  type ElementRange,
  type StoredElement,
  type StoredElements,
} from '../../values/stored-elements.js';

/** Limits the elements that are fetched together, by number and by their average size. */
const [fetchedElementsMax, fetchedBytesMax] = [2000, MiB];
/** Limits the records that are read ahead. Only a page of more than `wholePageBytes` may end early. */
const [readAheadElementsMax, readAheadBytesMax, wholePageBytes] = [128, 32 * KiB, 256 * KiB];
const fetchedRangesMax = 16;
const noBytes = Buffer.alloc(0);

export interface RoundElementsOptions {
  readonly slot: SlotSnapshot;
  readonly budget: ElementBudget;
  /** The average size of the collection's elements. */
  readonly elementBytes: number;
  /** True for a stream, whose commands look up neighbouring records, such as the ids of XACK. */
  readonly readsAhead: boolean;
}

export class RoundElements implements StoredElements {
  readonly collectionId: Buffer;
  readonly slot: SlotSnapshot;
  private readonly budget: ElementBudget;
  private readonly options: RoundElementsOptions;
  /** The contents of the fetched elements, by id. An element that does not exist has none. */
  private readonly fetched = new Map<string, Buffer | undefined>();
  /** The ranges whose elements have all been fetched. Both ends are inclusive. */
  private readonly fetchedRanges: { from: ElementId; last: ElementId | undefined }[] = [];
  private expectedIds: Iterator<ElementId> | undefined;
  private scorePage: { range: ElementRange; elements: readonly StoredElement[] } | undefined;

  constructor(collectionId: Buffer, options: RoundElementsOptions) {
    this.collectionId = collectionId;
    this.slot = options.slot;
    this.budget = options.budget;
    this.options = options;
  }

  get cleanup(): CleanupBudget {
    return this.budget.cleanup;
  }

  expect(ids: Iterator<ElementId>): void {
    this.expectedIds = ids;
  }

  prepareGet(getId: () => ElementId): Promise<void> | undefined {
    const id = getId();
    if (this.isFetched(id)) return this.budget.yieldIfDue();
    return this.options.readsAhead ? this.fetchWithFollowing(id) : this.fetchWithExpected(id);
  }

  private isFetched(id: ElementId): boolean {
    return (
      this.fetched.has(toMapKey(id)) ||
      this.fetchedRanges.some(({ from, last }) => from.compare(id) <= 0 && id.compare(last ?? id) <= 0)
    );
  }

  private countFitting(lengthMax: number, bytesMax: number): number {
    return Math.min(lengthMax, Math.ceil(bytesMax / Math.max(1, this.options.elementBytes)));
  }

  private async fetchWithFollowing(from: ElementId): Promise<void> {
    const lengthMax = this.countFitting(readAheadElementsMax, readAheadBytesMax);
    const page = await this.skimPage({ from, lengthMax });
    for (const { id, content } of page) this.fetched.set(toMapKey(id), content);
    const reachesEnd = page.length < lengthMax && measurePage(page) < wholePageBytes / 2;
    this.fetchedRanges.unshift({ from, last: reachesEnd ? undefined : page.at(-1)?.id });
    this.fetchedRanges.splice(fetchedRangesMax);
  }

  private async fetchWithExpected(id: ElementId): Promise<void> {
    const ids = new Map([[toMapKey(id), id]]);
    const lengthMax = this.countFitting(fetchedElementsMax, fetchedBytesMax);
    while (ids.size < lengthMax) {
      const next = this.expectedIds?.next();
      if (next === undefined || next.done === true) break;
      const name = toMapKey(next.value);
      if (!this.fetched.has(name)) ids.set(name, next.value);
    }
    const fetchOne = async ([name, each]: [string, ElementId]): Promise<void> => {
      const key = this.toRecordKey(each);
      const { record } = await this.slot.query({
        kind: 'record',
        recordKind: KeyKind.element,
        key,
      });
      this.fetched.set(name, record && toBuffer(decodeElementContent(record)));
    };
    await Promise.all([...ids].map(fetchOne));
  }

  get(id: ElementId): Buffer | undefined {
    if (!this.isFetched(id)) throw new Error('an element was read before it was fetched');
    const content = this.fetched.get(toMapKey(id));
    this.budget.chargeRead(1, content?.length ?? 0);
    return content;
  }

  async page(range: ElementRange): Promise<readonly StoredElement[]> {
    const elements = await this.skimPage(range);
    this.budget.chargeRead(elements.length, measurePage(elements));
    return elements;
  }

  skimPage(range: ElementRange): Promise<readonly StoredElement[]> {
    return this.fetchPage(KeyKind.element, range);
  }

  async prepareScorePage(range: ElementRange): Promise<void> {
    this.scorePage = { range, elements: await this.fetchPage(KeyKind.score, range) };
  }

  readScorePage(range: ElementRange): readonly StoredElement[] {
    if (this.scorePage?.range !== range) throw new Error('a page was read before it was fetched');
    return this.scorePage.elements;
  }

  chargeRetained(bytes: number, records = 0): void {
    this.budget.chargeRead(records, bytes);
  }

  private async fetchPage(
    kind: KeyKind,
    { from = noBytes, to, reverse = false, lengthMax }: ElementRange,
  ): Promise<readonly StoredElement[]> {
    if (to !== undefined && from.compare(to) >= 0) return [];
    const start = this.toRecordKey(from);
    const end = to === undefined ? prefixUpperBound(this.collectionId) : this.toRecordKey(to);
    const range = { kind, start, end, reverse, lengthMax };
    const { pairs } = await this.slot.query({ kind: 'page', range });
    return pairs.map(({ key, value }) => ({
      id: toBuffer(key).subarray(collectionIdBytes),
      content: kind === KeyKind.score ? noBytes : toBuffer(decodeElementContent(value)),
    }));
  }

  private toRecordKey(id: ElementId): Buffer {
    return Buffer.concat([this.collectionId, id]);
  }
}

function measurePage(elements: readonly StoredElement[]): number {
  return elements.reduce((sum, { id, content }) => sum + id.length + content.length, 0);
}
