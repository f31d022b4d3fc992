import { expect } from 'chai';
import fc from 'fast-check';
import { rejects } from 'node:assert/strict';
import { parseLogFileName, pointPath } from '../../../src/backup/format/point-file.js';
import { readCatalog, surveyPoints } from '../../../src/backup/points/survey.js';
import { withChosenState, type StateRequest } from '../../../src/cli/backup/choose-state.js';
import { describeState } from '../../../src/cli/backup/restore-command.js';
import { Unhealthy, UsageError } from '../../../src/runtime/command-errors.js';
import { cases, hasAllCases } from '../../support/cases.js';
import { MemoryStore } from '../support/memory-store.js';
import { PointModel, readContent, type Content } from './point-model.js';

const hourMs = 3_600_000;

describe('choosing a restore point', () => {
  let store: MemoryStore;
  let model: PointModel;
  const reset = (): void => {
    store = new MemoryStore();
    model = new PointModel(store);
  };
  beforeEach(reset);

  /** Takes a point for each '.', and one with a backup for each 'B'. The key `n` holds the point's number. */
  async function take(pattern: string, target = model): Promise<void> {
    for (const kind of pattern) {
      const number = String(target.contents.size + 1);
      target.put('n', number).put(`k${number}`, number);
      await (kind === 'B' ? target.backup() : target.point());
    }
  }
  const read = (request: StateRequest): Promise<Content> =>
    withChosenState(model.repository, request, readContent);
  const choose = async (request: StateRequest = {}): Promise<unknown> => (await read(request))['n'];
  const at = (time: string): StateRequest => ({ at: `2026-05-04T${time}Z` });
  const listFiles = (number: number): string[] =>
    [...store.files.keys()].filter((path) => parseLogFileName(path.slice(4))?.number === number);
  const findPack = (number: number): string =>
    listFiles(number).find((path) => path.endsWith('.pack')) ?? '';
  const removePoints = (...numbers: number[]): void => {
    for (const path of numbers.flatMap(listFiles)) store.files.delete(path);
  };
  function flipBit(path: string, offset = -1): void {
    const bytes = store.files.get(path) ?? Buffer.alloc(1);
    const index = (bytes.length + offset) % bytes.length;
    bytes.writeUInt8(bytes.readUInt8(index) ^ 1, index);
  }

  it('uses the newest point, unless a number, a time or a name selects another state', async () => {
    await take('B..B..');
    expect(await choose()).to.equal('6');
    expect(await choose({ point: '3' })).to.equal('3');
    expect(await choose({ name: 'latest' })).to.equal('4');
    expect(await choose(at('12:00:30.020'))).to.equal('3');
    expect(await choose(at('12:00:30.019'))).to.equal('2');
  });

  it('D776: opens a point that fails its checksums only on request', async () => {
    await take('B');
    await model.put('{n}1', 'old').point();
    await model.put('{n}1', 'missed').forgetChanges().put('n', 'kept').point();
    await rejects(choose(), /does not have the checksum.*--skip-checksums/);
    expect(await read({ skipsChecksums: true })).to.include({ n: 'kept', '{n}1': 'old' });
  });

  it('uses the point before an outage, and prints the gap', async () => {
    await take('B.');
    model.nowMs += hourMs;
    await take('.');
    expect(await choose(at('12:30:20'))).to.equal('2');
    expect(model.warnings.join()).to.match(
      /using point 2 .* lacks the writes of the 30 min before/,
    );
  });

  it('warns of a recent drop in the number of keys, and names the point before it', async () => {
    const keys = Array.from({ length: 60 }, (_, n) => `{a}${n}`);
    for (const key of keys) model.put(key, 'value');
    await take('B.');
    for (const key of keys.slice(0, 20)) model.delete(key);
    await take('.');
    expect(await choose()).to.equal('3');
    expect(model.warnings.join()).not.to.include('warning');
    model.flush();
    await take('.B.');
    for (const request of [{}, { point: '4' }, at('12:00:45')]) {
      await choose(request);
      expect(model.warnings.at(-1)).to.equal(
        'warning: the number of keys fell from 63 at point 2 to 2 at point 4: to get the state before that drop, use --point 2',
      );
    }
    removePoints(1, 2, 3);
    expect(await choose()).to.equal('6');
    expect(model.warnings.at(-1)).to.match(/^using point 6 /);
  });

  it('shows a point in a dry run with a time that selects it', async () => {
    await take('B..');
    for (const point of ['1', '2']) {
      const text = await withChosenState(model.repository, { point }, (state) =>
        Promise.resolve(describeState(state.manifest, state)),
      );
      const time = /taken at (\S+Z)/.exec(text)?.[1] ?? '';
      expect(model.warnings.at(-1)).to.equal(`using point ${point} of ${time}`);
      expect(await choose({ at: time })).to.equal(point);
    }
  });

  it('names the available range for a time or a number outside it', async () => {
    await take('.B..');
    const message = /restorable points are 2 \(2026-05-04T12:00:20.020Z\) to 4 /;
    for (const request of [at('12:00:15'), { point: '5' }, { point: '1' }])
      await rejects(choose(request), { name: 'UsageError', message });
  });

  it('rejects malformed and conflicting options', async () => {
    await take('B.');
    const conflicts = [
      { point: '1', name: 'latest' },
      { point: '1', ...at('13:00') },
      { name: 'latest', ...at('13:00') },
    ];
    for (const request of [
      ...conflicts,
      { point: '0' },
      { point: '' },
      { point: '1.5' },
      { at: '12:00' },
    ])
      await rejects(choose(request), UsageError);
  });

  const faults: Readonly<Record<string, () => unknown>> = {
    'a missing point': () => removePoints(3),
    'two missing points': () => removePoints(3, 4),
    'a damaged header': () => flipBit(pointPath(3), 100),
    'a damaged body': () => flipBit(pointPath(3)),
    'a missing pack': () => store.files.delete(findPack(3)),
    'a damaged pack': () => flipBit(findPack(3)),
    'a marked point': () => store.files.set('backups/points-3-5.mismatched', Buffer.alloc(0)),
    'a point of another log': async () => {
      const other = new MemoryStore();
      await take('B..', new PointModel(other));
      for (const [path, bytes] of other.files)
        if (/^log\/0+3\b/.test(path)) store.files.set(path, bytes);
    },
  };
  for (const [fault, inject] of Object.entries(faults))
    it(`D694: names the last intact point instead of skipping ${fault}`, async () => {
      await take('B....');
      await inject();
      for (const request of [{}, { point: '3' }, { point: '4' }, at('12:00:35'), at('13:00')])
        await rejects(choose(request), { name: 'Unhealthy', message: /last intact point is 2,/ });
      expect(await choose({ point: '2' })).to.equal('2');
      await take('B.');
      expect(await choose()).to.equal('7');
    });

  it('D694: does not mistake the loss of the points after the latest backup for pruning', async () => {
    await take('B...');
    removePoints(1);
    expect(await choose()).to.equal('4');
    removePoints(2);
    await rejects(choose(), /last intact point is 1,/);
  });

  it('builds on an earlier backup if the latest one is damaged, but never across a restart', async () => {
    const loseBackup = async (): Promise<void> => {
      for (const { sha256 } of (await model.repository.read()).packs)
        store.files.delete(`data/${sha256}`);
    };
    await take('B.B.').then(loseBackup);
    expect(await read({})).to.deep.equal(model.contents.get(4));
    await take('B.', model.restart()).then(loseBackup);
    await rejects(choose(), /is unusable .* last intact point is 4,/);
  });

  it('warns of the points of a restarted log until their backup is complete', async () => {
    await take('B.');
    await take('..', model.restart());
    expect(await choose()).to.equal('2');
    expect(model.warnings.join()).to.include('the points from 3 on cannot be restored');
    await take('B.');
    expect(await choose()).to.equal('6');
  });

  for (const skewMs of [0, hourMs, -hourMs])
    it(`uses a manual backup only while it is the newest state, with a clock skew of ${skewMs} ms`, async () => {
      await take('B.');
      model.nowMs += skewMs;
      await model.put('n', 'manual').manualBackup();
      model.nowMs -= skewMs;
      expect([await choose(), await choose(at('20:00'))]).to.deep.equal([
        'manual',
        skewMs < 0 ? '2' : 'manual',
      ]);
      await take('.');
      expect([await choose(), await choose(at('20:00'))]).to.deep.equal(['3', '3']);
    });

  it('D908: prefers a point that is one write ahead of a manual backup in a restored cluster', async () => {
    model.lastChange = 1.8e15;
    for (let n = 0; n < 200; n++) model.put(`key-${n}`, 'restored');
    await take('B.');
    model.nowMs += hourMs;
    await model.put('n', 'manual').manualBackup();
    model.nowMs -= hourMs;
    await take('.');
    expect(await choose()).to.equal('3');
  });

  it('uses a newer manual backup, although a point before it is damaged', async () => {
    await take('B..');
    await model.put('n', 'manual').manualBackup();
    flipBit(pointPath(2));
    expect([await choose(), await choose(at('20:00'))]).to.deep.equal(['manual', 'manual']);
    await take('.');
    await rejects(choose(), /last intact point is 1,/);
  });

  it('warns if a copy of the location lacks the whole log', async () => {
    await take('B..');
    removePoints(1, 2, 3);
    await choose({ name: 'latest' });
    expect(model.warnings.join()).not.to.include('warning');
    expect(await choose()).to.equal('1');
    expect(model.warnings.join()).to.include('has no points in log/');
  });

  it('does not report a point as damaged that was stored during the listing', async () => {
    await take('B..');
    const listed = await readCatalog(model.repository);
    const catalog = { ...listed, packs: listed.packs.filter(({ number }) => number !== 3) };
    const points = await surveyPoints(model.repository, { catalog });
    expect(points.map(({ base }) => base?.number)).to.deep.equal([1, 1, 1]);
  });

  it('does not report points as damaged that were pruned after the listing', async () => {
    await take('...B.');
    const catalog = await readCatalog(model.repository);
    removePoints(1, 2);
    const points = await surveyPoints(model.repository, { catalog });
    expect(points.map(({ number, damage }) => damage ?? number)).to.deep.equal([3, 4, 5]);
  });

  it('uses a daily backup whose points have been pruned', async () => {
    await take('B..B.');
    removePoints(1, 2, 3);
    expect([await choose(at('12:00:35')), await choose({ point: '1' })]).to.deep.equal(['1', '1']);
    await rejects(choose({ point: '2' }), /has no point 2: the restorable points are 4 /);
  });

  it('ignores the one point that pruning leaves after points were turned off', async () => {
    await take('B...');
    await model.put('n', 'manual').manualBackup();
    removePoints(1, 2, 3);
    store.files.delete(findPack(4));
    expect(await choose()).to.equal('manual');
    expect(model.warnings.join()).not.to.include('warning');
    expect((await surveyPoints(model.repository)).map(({ damage }) => damage)).to.deep.equal([
      undefined,
    ]);
  });

  it('D695: stops before the first later point, although the clock was then set back', async () => {
    await take('B..');
    model.nowMs -= 19_000;
    await take('..');
    expect(await choose(at('12:00:25'))).to.equal('2');
    expect(model.warnings.join()).to.include('a clock was set back before point 4');
    expect(await choose()).to.equal('5');
  });

  it('D696: continues a restore with its state, although newer points and backups exist', async () => {
    const findId = (request: StateRequest): Promise<string> =>
      withChosenState(model.repository, request, ({ manifest }) => Promise.resolve(manifest.id));
    await take('B.B');
    const backup = await findId({ name: 'latest' });
    // The restore begins while the backup of point 3 is still being written.
    store.copy(`backups/${backup}.json`, 'held');
    store.files.delete(`backups/${backup}.json`);
    const point = await findId({});
    store.copy('held', `backups/${backup}.json`);
    await take('.B.');
    for (const id of [point, backup])
      expect(await findId({ findBegunRestore: () => Promise.resolve(id) })).to.equal(id);
  });

  it('warns of a point that was taken between the last good check and a repair', async () => {
    await take('B.');
    const suspectSinceMs = model.nowMs + 1000;
    await take('..');
    await model.point({ suspectSinceMs });
    const suspects = (await surveyPoints(model.repository)).filter(({ isSuspect }) => isSuspect);
    expect(suspects.map(({ number }) => number)).to.deep.equal([3, 4]);
    await choose({ point: '3' });
    expect(model.warnings.join()).to.include('point 3 may hold wrong records');
  });

  it('returns only states that existed, whatever is damaged and however the clock steps', async () => {
    const steps = fc.array(
      fc.tuple(fc.constantFrom('.', '.', '.', 'B'), fc.integer({ min: -40_000, max: 40_000 })),
      { minLength: 4 },
    );
    const damages = fc.array(fc.tuple(fc.nat(), fc.option(fc.nat(), { freq: 2 })), {
      maxLength: 3,
    });
    const outcomes = { read: 0, refused: 0 };
    const property = fc.asyncProperty(steps, damages, async (history, damage) => {
      reset();
      await take('B');
      for (const [kind, stepMs] of history) {
        model.nowMs += stepMs;
        await take(kind);
      }
      const paths = [...store.files.keys()];
      for (const [file, offset] of damage) {
        const path = paths[file % paths.length] ?? '';
        if (offset === null) store.files.delete(path);
        else flipBit(path, offset);
      }
      for (const request of [{}, at('12:00:25'), at('12:01'), { point: '3' }, { point: '5' }])
        try {
          const content = await read(request);
          expect(content).to.deep.equal(model.contents.get(Number(request.point ?? content['n'])));
          outcomes.read++;
        } catch (error) {
          if (damage.length === 0 || !(error instanceof Unhealthy || error instanceof UsageError))
            throw error;
          outcomes.refused++;
        }
    });
    await fc.assert(property, { numRuns: cases(40) });
    if (hasAllCases) expect(Math.min(outcomes.read, outcomes.refused)).to.be.above(5);
  }).timeout(600_000);
});
