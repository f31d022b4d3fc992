const useClient = require('./use-client.cjs');

afterEach(() => jest.useRealTimers());

describe.each(['quorate', 'quorate-client'])('%s', (name) => {
  test('works with real timers', async () => {
    expect(await useClient(require(name))).toBe(process.env.EXPECTED);
  });

  test('works with fake timers that precede the import', async () => {
    jest.resetModules();
    jest.useFakeTimers({ now: 0 });
    expect(await useClient(require(name))).toBe(process.env.EXPECTED);
  });
});

test('quorate/testing starts a node and measures real time', async () => {
  const { HistoryRecorder, startCluster } = require('quorate/testing');
  jest.useFakeTimers();
  const recorder = new HistoryRecorder();
  const cluster = await startCluster({ nodes: 1, shards: 1 });
  await recorder.record({ client: 0, op: 'read', key: 'k' }, () => cluster.leaderOf('k'));
  await cluster.close();
  const [{ callNs, returnNs }] = recorder.history;
  expect(returnNs).toBeGreaterThan(callNs);
});
