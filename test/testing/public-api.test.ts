import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { KvError, type Outcome } from '../../src/runtime/errors.js';
import {
  checkLinearizable,
  HistoryRecorder,
  LinearizabilityError,
  NotAppliedError,
  readHistory,
  registerModel,
  startCluster,
  type Invocation,
  type Operation,
} from '../../src/testing/index.js';
import { rejection } from './support/rejection.js';

const write = (value: string): Invocation => ({ client: 1, op: 'write', key: 'x', value });
const read: Invocation = { client: 2, op: 'read', key: 'x' };
const failWith = (outcome: Outcome) => (): Promise<never> =>
  Promise.reject(new KvError('no reply', { code: 'KV_UNAVAILABLE', outcome }));

describe('startCluster', () => {
  const cases: readonly (readonly [unknown, RegExp])[] = [
    [{ node: 3 }, /^TypeError: startCluster: Unrecognized key: "node"/],
    [{ nodes: 0 }, /^TypeError: startCluster: nodes: /],
    [{ shards: '2' }, /^TypeError: startCluster: shards: /],
    [3, /^TypeError: startCluster: .*expected object/],
    [{ nodes: 1, replicas: 3 }, /3 replicas need as many nodes, not 1/],
    [{ serverOptions: { 'peer-address': '' } }, /peer-address cannot be changed/],
  ];
  for (const [options, message] of cases)
    it(`rejects the options ${JSON.stringify(options)}`, async () => {
      expect(await rejection(startCluster(options as object))).to.match(message);
    });
});

describe('HistoryRecorder', () => {
  it('records a failed write as unknown, unless its error says that it was not applied', async () => {
    const recorder = new HistoryRecorder();
    await recorder.record(write('a'), failWith('unknown'));
    await recorder.record(write('b'), failWith('notApplied'));
    await recorder.record(write('c'), () => Promise.reject(new NotAppliedError('gave up')));
    await recorder.record(read, failWith('unknown'));
    const statuses = recorder.history.map(({ status }) => status);
    expect(statuses).to.deep.equal(['info', 'fail', 'fail', 'fail']);
  });

  it('records an unknown outcome if an operation throws a plain Error, and rethrows the error', async () => {
    const recorder = new HistoryRecorder();
    const recorded = recorder.record(write('a'), () => Promise.reject(new Error('reset')));
    expect(await rejection(recorded)).to.equal('Error: reset');
    expect(recorder.history[0]).to.include({ status: 'info', error: 'Error: reset' });
  });

  it('rejects an invalid invocation without running it', async () => {
    const recorder = new HistoryRecorder();
    const recorded = recorder.record({ ...read, op: 'get' as 'read' }, failWith('unknown'));
    expect(await rejection(recorded)).to.match(/^TypeError: record: op: /);
    expect(recorder.history).to.deep.equal([]);
  });

  it('writes a file that readHistory loads', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-history-'));
    try {
      const file = join(directory, 'history.jsonl');
      const recorder = new HistoryRecorder({ file });
      await recorder.record(write('a'), () => Promise.resolve({ revision: 1 }));
      expect(await recorder.record(read, () => Promise.resolve('a'))).to.equal('a');
      await recorder.close();
      expect(await readHistory(file))
        .to.deep.equal(recorder.history)
        .and.have.length(2);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});

describe('checkLinearizable', () => {
  const historyWithRead = (output: string): readonly Operation[] => [
    { ...write('a'), callNs: 0, returnNs: 1, status: 'ok' },
    { ...write('b'), callNs: 2, returnNs: 3, status: 'ok' },
    { ...read, output, callNs: 4, returnNs: 5, status: 'ok' },
  ];

  it('returns the verdict of a linearizable history', () => {
    const verdict = checkLinearizable(historyWithRead('b'), registerModel);
    expect(verdict).to.include({ valid: true, checked: 3 });
  });

  it('throws with a counterexample for a stale read', () => {
    expect(() => checkLinearizable(historyWithRead('a'), registerModel)).to.throw(
      LinearizabilityError,
      /not linearizable[^]*client 2 read: "a"/,
    );
  });

  it('throws when the search reaches its limit', () => {
    const check = (): unknown =>
      checkLinearizable(historyWithRead('b'), registerModel, { statesMax: 1 });
    expect(check).to.throw(LinearizabilityError, /undecided/);
  });

  it('rejects a malformed operation, a missing model and an unknown limit', () => {
    const check = checkLinearizable as (...args: unknown[]) => unknown;
    expect(() => check([read], registerModel)).to.throw(TypeError, /0: an operation needs/);
    expect(() => check([])).to.throw(TypeError, /such as registerModel/);
    expect(() => check([], registerModel, { timeout: 1 })).to.throw(TypeError, /"timeout"/);
  });
});
