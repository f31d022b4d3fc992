import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { silentLog } from '../../../src/observe/log.js';
import { noRelay, PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { createOpenStreamsFile, OpenStreams } from '../../../src/resp/pubsub/open-streams.js';
import { messageOf, notAppliedError } from '../../../src/runtime/errors.js';
import { ManualClock } from '../../support/manual-clock.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('the record of open streams', () => {
  const open = { node: 2, stream: 'a', scope: 'notifications' } as const;
  let directory: string;
  const load = (path = directory): OpenStreams =>
    new OpenStreams(createOpenStreamsFile(path), silentLog, [2, 3]);

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-relay-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  it('D1011: survives a restart, and names every peer if a bit has flipped', async () => {
    const streams = load();
    streams.set(open);
    await streams.waitUntilSaved(new ManualClock());
    expect([load().find(2), load().find(3)]).to.deep.equal([open, undefined]);
    const path = join(directory, 'relay.json');
    writeFileSync(path, readFileSync(path, 'utf8').replace('2', '6'));
    expect([2, 3].map((node) => load().find(node)?.scope)).to.deep.equal(['messages', 'messages']);
  });

  it('D1011: fails its publishers while it cannot be written', async () => {
    const streams = load(join(directory, 'missing'));
    streams.set(open);
    expect(await streams.waitUntilSaved(new ManualClock()).catch(messageOf)).to.match(
      /cannot write relay.json/,
    );
    expect(streams.isSaved).to.equal(false);
  });

  for (const commands of [
    ['PUBLISH c 1'],
    ["EVAL redis.call('set','k',1)redis.call('publish','c',1) 1 k"],
    ['MULTI', 'SET k 1', 'PUBLISH c 1', 'EXEC'],
  ])
    it(`D1012: precedes every effect of ${commands.join(', ')}`, async () => {
      const prepare = (): Promise<void> => Promise.reject(notAppliedError('KV_INVALID', 'no disk'));
      const broker = new PubSubBroker(() => expect.fail('it is sent'), { ...noRelay, prepare });
      const redis = await ShardRedis.open({ broker });
      try {
        const replies = await redis.client().askAll([...commands, 'GET k']);
        expect(String(replies.at(-2))).to.contain('no disk');
        expect(replies.at(-1)).to.equal(null);
      } finally {
        await redis.close();
      }
    });
});
