import { expect } from 'chai';
import fc from 'fast-check';
import { EventHistory } from '../../../src/shard/history/event-history.js';
import { HistoryRing } from '../../../src/shard/history/history-ring.js';
import { isKeyChange, type EntryEvents } from '../../../src/shard/history/shard-event.js';
import type { Slot } from '../../../src/slots/slot.js';
import { cases } from '../../support/cases.js';
import { bytes, text } from '../support/command-texts.js';

/** The bytes of a change besides its key and value. */
const overheadBytes = 30;

/** Publishes the next log entry, which puts each value under the key of its first letter. */
function publish(history: EventHistory, values: readonly string[]): void {
  const index = history.lastIndex + 1;
  const batch = history.beginBatch();
  for (const value of values) {
    const stored = { revision: index, expiresAtMs: 0, bytes: bytes(value) };
    batch?.addPut(0 as Slot, bytes(value.slice(0, 1)), stored, 'set', false);
  }
  batch?.endEntry({ index, term: 1 });
  history.publish(batch, index);
}

function listValues({ events }: EntryEvents): readonly string[] {
  return events.filter(isKeyChange).map(({ value }) => text(value));
}

/** Reads page by page to the end. Returns undefined at a gap. */
function readAll(
  history: EventHistory,
  from: number,
  bytesMax: number,
): (readonly string[])[] | undefined {
  const entries: EntryEvents[] = [];
  for (let after = from; after < history.lastIndex;) {
    const page = history.read(after, bytesMax);
    if (page.kind === 'gap') return undefined;
    expect(page.through).to.be.above(after);
    entries.push(...page.entries);
    after = page.through;
  }
  return entries.map(listValues);
}

describe('the history of events', () => {
  it('W2, W3: gives whole entries from every position, and a gap exactly where one is lost', () => {
    const values = fc.array(fc.stringMatching(/^[a-z]{1,60}$/), { maxLength: 3 });
    const writes = fc.array(fc.tuple(fc.nat(2), values), { maxLength: 60, size: 'max' });
    const property = fc.property(
      writes,
      fc.integer({ min: 1, max: 2000 }),
      fc.nat(200),
      (run, capacity, bytesMax) => {
        const ring = new HistoryRing(capacity);
        const replicas = [0, 1, 2].map(() => ({
          history: new EventHistory(ring),
          log: [] as { values: readonly string[]; offset: number }[],
        }));
        let end = 0;
        for (const [n, entry] of run) {
          const size = entry.reduce((sum, value) => sum + overheadBytes + 1 + value.length, 0);
          const fits = size <= capacity / 2;
          for (const { history, log } of replicas.slice(n, n + 1)) {
            publish(history, entry);
            log.push({ values: entry, offset: fits ? end : -Infinity });
          }
          if (fits) end += size;
        }
        for (const { history, log } of replicas)
          for (let after = 0; after < log.length; after++) {
            const wanted = log.slice(after).filter((entry) => entry.values.length > 0);
            const isLost = wanted.some(({ offset }) => offset < end - capacity);
            expect(readAll(history, after, bytesMax)).to.deep.equal(
              isLost ? undefined : wanted.map((entry) => entry.values),
            );
          }
      },
    );
    fc.assert(property, { numRuns: cases(300) });
  });

  it('returns only matching keys, as copies that survive the ring', () => {
    const history = new EventHistory(new HistoryRing(200));
    publish(history, ['apple', 'berry']);
    publish(history, ['beet']);
    const pages = [history.read(0, Infinity, (key) => text(key) === 'a'), history.read(0, 1)];
    for (let n = 0; n < 10; n++) publish(history, ['cherry']);
    expect(
      pages.map((page) => page.kind === 'events' && [page.through, page.entries.map(listValues)]),
    ).to.deep.equal([
      [2, [['apple']]],
      [1, [['apple', 'berry']]],
    ]);
  });

  it('keeps a reader that is ahead of the replica at its position', () => {
    const history = new EventHistory(new HistoryRing(200));
    publish(history, ['apple']);
    expect(history.read(5, Infinity)).to.deep.equal({ kind: 'events', entries: [], through: 5 });
  });

  it("spares other replicas' events when an entry is too large", () => {
    const ring = new HistoryRing(200);
    const [quiet, busy] = [new EventHistory(ring), new EventHistory(ring)];
    publish(quiet, ['apple']);
    publish(busy, ['b'.repeat(150)]);
    expect([readAll(quiet, 0, 1), readAll(busy, 0, 1), ring.oversizedEntries]).to.deep.equal([
      [['apple']],
      undefined,
      1,
    ]);
  });

  it('W2: wakes its listeners when the replica is removed, and then reports a gap', () => {
    const history = new EventHistory(new HistoryRing(200));
    const seen: string[] = [];
    history.listen(() => seen.push(history.read(history.lastIndex, 1).kind));
    publish(history, []);
    history.close();
    expect(seen).to.deep.equal(['events', 'gap']);
  });
});
