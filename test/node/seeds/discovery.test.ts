import { expect } from 'chai';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { loadConfig } from '../../../src/config/config.js';
import { KvError, invalid, messageOf } from '../../../src/runtime/errors.js';
import { Discovery, type DiscoveryOptions } from '../../../src/node/seeds/discovery.js';
import { emptySeedRecord } from '../../../src/node/seeds/report.js';
import { readSeedRecord, writeSeedRecord } from '../../../src/node/seeds/seed-file.js';
import { ManualClock } from '../../support/manual-clock.js';

describe('the discovery of a cluster', () => {
  const refuse = (): Promise<never> => Promise.reject(new Error('refused'));
  const silentLink = { discover: refuse, getTopology: refuse, join: refuse };

  function createDiscovery(seeds: string, options: Partial<DiscoveryOptions>): Discovery {
    const flags = { clusterId: 'prod', dataDirectory: 'd', advertiseHost: 'q0', seeds };
    return new Discovery({
      config: loadConfig({ flags, environment: {}, file: undefined }),
      clock: new ManualClock(),
      log: () => undefined,
      link: silentLink,
      directoryId: Buffer.alloc(16, 1),
      record: emptySeedRecord,
      store: () => undefined,
      onWaiting: () => undefined,
      ...options,
    });
  }

  it('D91: reports no list that it could not store', async () => {
    const store = (): never => {
      throw new Error('ENOSPC');
    };
    const discovery = createDiscovery('q0', { store });
    expect(await discovery.run().catch(messageOf)).to.equal('ENOSPC');
    expect(discovery.report.founders).to.deep.equal([]);
  });

  it('D91: reads the accepted list after a restart, and refuses a damaged file', () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-seeds-'));
    try {
      expect(readSeedRecord(directory)).to.deep.equal(emptySeedRecord);
      const record = { founders: [createDiscovery('q0', {}).report.node], hasStarted: false };
      writeSeedRecord(directory, record);
      expect(readSeedRecord(directory)).to.deep.equal(record);
      writeFileSync(join(directory, 'founders.json'), '{"founders":');
      expect(() => readSeedRecord(directory)).to.throw('founders.json is damaged');
    } finally {
      rmSync(directory, { recursive: true });
    }
  });

  it('waits for an hour, says each reason once a minute, and gives up only when it is rejected', async () => {
    const clock = new ManualClock();
    const reasons: string[] = [];
    const { node } = createDiscovery('q0', {}).report;
    const reply = { clusterId: 'prod', identity: 'prod/1', nodeId: 1, options: '', founders: [] };
    const discover = () =>
      Promise.resolve({ ...reply, hasStarted: false, node: { ...node, labels: [] } });
    let joinError = new KvError('no quorum', {
      code: 'KV_UNAVAILABLE',
      outcome: 'notApplied',
      retryAfterMs: 1,
    });
    const link = { ...silentLink, discover, join: () => Promise.reject(joinError) };
    const onWaiting = (reason: string): number => reasons.push(reason);
    const ended = createDiscovery('q1', { clock, link, onWaiting }).run().catch(messageOf);
    for (let round = 0; round < 120; round++) {
      await clock.settle();
      clock.jump(30_000);
    }
    joinError = invalid('bad labels');
    await clock.settle();
    clock.jump(30_000);
    expect(await ended).to.equal('bad labels');
    expect(reasons).to.have.length.within(60, 61);
    expect(new Set(reasons)).to.deep.equal(
      new Set(['the seeds have a cluster, but this node cannot join yet: no quorum']),
    );
  });
});
