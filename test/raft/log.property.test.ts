/**
 * Property tests that compare the in-memory Raft log with a simple model: an array of entries and a
 * disk.
 */
import { expect } from 'chai';
import fc from 'fast-check';
import { RaftInvariantError } from '../../raft/index.js';
import type { Entry, EntryId } from '../../raft/index.js';
import { entryBytes, CoreLog } from '../../raft/log.js';
import { entry, voters } from './support/lone-member.js';
import { cases } from '../support/cases.js';

const share = fc.double({ min: 0, max: 1, noNaN: true });
const step = fc.oneof(
  fc.record({ kind: fc.constant('append' as const), count: fc.integer({ min: 1, max: 4 }) }),
  fc.record({ kind: fc.constant('replace' as const), share }),
  fc.record({ kind: fc.constant('write' as const) }),
  fc.record({ kind: fc.constant('synced' as const) }),
  fc.record({ kind: fc.constant('commit' as const), share }),
  fc.record({ kind: fc.constant('apply' as const) }),
  fc.record({ kind: fc.constant('compact' as const), share }),
  fc.record({ kind: fc.constant('reset' as const), ahead: fc.integer({ min: 1, max: 3 }) }),
);

const emptyLog = (windowBytesMax: number): CoreLog =>
  new CoreLog(
    {
      firstIndex: 1,
      lastIndex: 0,
      termRuns: [{ from: 0, term: 0 }],
      tail: [],
      commitIndex: 0,
      appliedIndex: 0,
    },
    windowBytesMax,
  );

/**
 * A reference model of the log: an array of entries, and the entries that would survive a crash.
 */
class Model {
  base = 0;
  baseTerm = 0;
  entries: Entry[] = [];
  /** The durable entries. After the prefix shared with the log, they may include truncated ones. */
  disk: Entry[] = [];
  diskBase = 0;
  writing: Entry[] | undefined;
  resets = false;

  get last(): number {
    return this.base + this.entries.length;
  }

  get lastTerm(): number {
    return this.entries.at(-1)?.term ?? this.baseTerm;
  }

  /** Completes the write in flight, which replaces the stored entries from its first index on. */
  sync(): void {
    for (const written of this.writing ?? []) {
      this.disk = this.disk.filter(({ index }) => index < written.index);
      this.disk.push(written);
    }
    this.writing = undefined;
  }

  /** The last index up to which the disk matches the log. */
  get durable(): number {
    let index = this.base;
    while (this.disk.some((held) => held === this.entries[index - this.base])) index++;
    return index;
  }
}

describe('the Raft log in memory', () => {
  it('matches an array model, and never reports an entry as durable before it is on disk', () => {
    fc.assert(
      fc.property(
        fc.array(step, { maxLength: 80 }),
        fc.integer({ min: 1, max: 300 }),
        (steps, window) => {
          const log = emptyLog(window);
          const model = new Model();
          let term = 1;
          for (const taken of steps) {
            switch (taken.kind) {
              case 'append':
              case 'replace': {
                const uncommitted = model.last - log.commitIndex;
                const from =
                  taken.kind === 'append'
                    ? model.last + 1
                    : log.commitIndex + 1 + Math.floor(taken.share * uncommitted);
                if (taken.kind === 'replace') term++;
                const count = taken.kind === 'append' ? taken.count : 2;
                const added = Array.from({ length: count }, (_, at) => entry(from + at, term));
                log.append(added);
                model.entries = [...model.entries.slice(0, from - model.base - 1), ...added];
                break;
              }
              case 'write':
                if (model.writing === undefined && log.hasUnpersisted)
                  model.writing = [...log.takeUnpersisted()];
                break;
              case 'synced': {
                const last: EntryId | undefined = model.writing?.at(-1);
                model.sync();
                if (last !== undefined) log.markPersisted(last);
                break;
              }
              case 'commit':
                log.commitTo(
                  log.commitIndex + Math.floor(taken.share * (model.last - log.commitIndex)),
                );
                break;
              case 'apply':
                log.applyingIndex = Math.max(log.applyingIndex, log.applicableIndex);
                log.appliedTo(log.applyingIndex);
                break;
              case 'compact': {
                const first =
                  log.firstIndex +
                  Math.floor(taken.share * (log.appliedIndex + 1 - log.firstIndex));
                log.compact(first);
                model.baseTerm = model.entries[first - 2 - model.base]?.term ?? model.baseTerm;
                model.entries = model.entries.slice(first - 1 - model.base);
                model.base = first - 1;
                break;
              }
              case 'reset': {
                // Only one batch is in flight at a time, so the reset waits for the current write.
                if (model.writing !== undefined) break;
                term++;
                const index = model.last + taken.ahead;
                log.reset({ index, term, membership: { index: 0, membership: voters(1) } });
                Object.assign(model, { base: index, baseTerm: term, entries: [], disk: [] });
              }
            }
            compare(log, model);
          }
        },
      ),
      { numRuns: cases(600) },
    );
  });

  function compare(log: CoreLog, model: Model): void {
    expect([log.firstIndex, log.lastIndex]).to.deep.equal([model.base + 1, model.last]);
    expect(log.lastTerm).to.equal(model.lastTerm);
    expect(log.termAt(model.base)).to.equal(model.baseTerm);
    expect(log.termAt(model.base - 1)).to.equal(undefined);
    expect(log.termAt(model.last + 1)).to.equal(undefined);
    for (const { index, term } of model.entries) expect(log.termAt(index)).to.equal(term);
    const from = Math.max(log.lastEvictedIndex + 1, log.firstIndex);
    expect(log.entries(from, log.lastIndex, Infinity)).to.deep.equal(
      model.entries.slice(from - 1 - model.base),
    );
    const cached = model.entries.filter(({ index }) => index >= from);
    const sumBytes = (entries: Entry[]): number =>
      entries.reduce((sum, each) => sum + entryBytes(each), 0);
    expect(log.pinnedBytes).to.equal(
      sumBytes(cached.filter(({ index }) => index > log.applicableIndex)),
    );
    expect(log.pinnedBytes + log.evictableBytes).to.equal(sumBytes(cached));
    if (log.lastEvictedIndex >= log.firstIndex) {
      expect(log.entries(log.lastEvictedIndex, log.lastIndex, 1)).to.equal('belowWindow');
      expect(log.lastEvictedIndex, 'only what is durable leaves memory').to.be.at.most(
        log.persistedIndex,
      );
    }
    expect(log.persistedIndex, 'no more than the disk holds').to.be.at.most(model.durable);
    expect(log.appliedIndex).to.be.at.most(Math.min(log.commitIndex, log.persistedIndex));
    for (const term of [0, 1, 2, 5]) {
      const agreed = model.entries.filter((held) => held.term <= term).at(-1)?.index ?? model.base;
      expect(log.findConflictByTerm(model.last, term)).to.equal(agreed);
    }
  }

  it('compares logs by the term of the last entry, then by length (§5.4.1)', () => {
    const place = fc.tuple(fc.nat(5), fc.nat(5));
    fc.assert(
      fc.property(
        fc.array(fc.nat(2), { minLength: 1, maxLength: 5 }),
        place,
        (rises, [index, term]) => {
          const log = emptyLog(1000);
          let own = 1;
          rises.forEach((rise, at) => log.append([entry(at + 1, (own += rise))]));
          const expected = term > own || (term === own && index >= rises.length);
          expect(log.isUpToDate(index, term)).to.equal(expected);
        },
      ),
    );
  });

  it('counts the entries that replace ones which a restart left on disk', () => {
    const termRuns = [
      { from: 0, term: 0 },
      { from: 1, term: 1 },
    ];
    const log = new CoreLog(
      { firstIndex: 1, lastIndex: 3, termRuns, tail: [], commitIndex: 1, appliedIndex: 1 },
      1000,
    );
    expect(log.pinnedBytes).to.equal(0);
    log.append([entry(2, 2), entry(3, 2)]);
    log.takeUnpersisted();
    log.markPersisted({ index: 3, term: 2 });
    log.commitTo(3);
    log.evictUpTo(3);
    expect([log.pinnedBytes, log.evictableBytes]).to.deep.equal([0, 0]);
  });

  it('R05: never truncates committed entries, nor compacts unapplied ones', () => {
    const log = emptyLog(1000);
    log.append([entry(1, 1), entry(2, 1)]);
    log.commitTo(2);
    expect(() => log.append([entry(2, 2)])).to.throw(RaftInvariantError);
    expect(() => log.compact(2)).to.throw(RaftInvariantError);
    expect(() => log.commitTo(1)).to.throw(RaftInvariantError);
    expect(() => log.commitTo(3)).to.throw(RaftInvariantError);
  });

  it('D15: marks the entries that a snapshot covers as committed and applied, and keeps the later ones', () => {
    const log = emptyLog(1000);
    log.append([entry(1, 1), entry(2, 1), entry(3, 1)]);
    log.markAppliedBySnapshot(2);
    expect(log).to.include({ lastIndex: 3, commitIndex: 2, appliedIndex: 2, applyingIndex: 2 });
    expect(log.takeUnpersisted(), 'the log on disk must not have a gap').to.have.length(3);
    log.commitTo(3);
    expect(log.applicableIndex, 'the image is durable, the entry behind it is not').to.equal(2);
    expect(() => log.markAppliedBySnapshot(4)).to.throw(RaftInvariantError);
  });

  it('D15: can be reset to a snapshot, but never below the commit index', () => {
    const log = emptyLog(1000);
    log.append([entry(1, 1), entry(2, 1), entry(3, 1)]);
    log.commitTo(2);
    log.takeUnpersisted();
    const membership = { index: 0, membership: voters(1) };
    expect(() => log.reset({ index: 1, term: 1, membership })).to.throw(RaftInvariantError);
    log.reset({ index: 2, term: 4, membership });
    expect(log).to.include({ firstIndex: 3, lastIndex: 2, lastTerm: 4, persistedIndex: 2 });
    log.append([entry(3, 4)]);
    log.markPersisted({ index: 3, term: 1 });
    expect(log.persistedIndex, 'the batch in flight was of the old log').to.equal(2);
  });

  it('returns at least one entry from a read, even if that entry exceeds the byte limit', () => {
    const log = emptyLog(1000);
    log.append([entry(1, 1), entry(2, 1)]);
    expect(log.entries(1, 2, 1)).to.have.length(1);
  });
});
