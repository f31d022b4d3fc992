import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import {
  truncateToLastCompleteKey,
  writeDump,
  loadDump,
  parseDumpLine,
  type LoadProgress,
} from '../../../src/cli/kv/load-dump.js';
import type { QuorateClient } from '../../../src/client/index.js';
import { RedisClient } from '../../support/redis-client.js';
import { withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const length = 12_000;
const perCommand = 3000;

async function fill(target: RedisClient): Promise<void> {
  const words: Readonly<Record<string, (n: number) => string>> = {
    'HSET hash': (n) => `f${n} ${n}`,
    'RPUSH list': (n) => `${n}`,
    'SADD set': (n) => `m${n}`,
    'ZADD zset': (n) => `${n / 8} m${n}`,
  };
  for (const [command, wordOf] of Object.entries(words))
    for (let from = 0; from < length; from += perCommand) {
      const added = Array.from({ length: perCommand }, (_, at) => wordOf(from + at));
      expect(await target.ask(`${command} ${added.join(' ')}`)).to.be.a('number');
    }
}

async function dumped(client: QuorateClient, afterKey?: Uint8Array): Promise<string> {
  let text = '';
  const write = (added: string): Promise<void> => {
    text += added;
    return Promise.resolve();
  };
  await writeDump(client, write, { prefix: new Uint8Array(), afterKey });
  return text;
}

const input = (text: string): Readable => Readable.from([Buffer.from(text)]);

describe('dump and load of large Redis collections', function () {
  this.timeout(120_000);
  const directory = mkdtempSync(join(tmpdir(), 'quorate-large-'));
  after(() => {
    rmSync(directory, { recursive: true });
  });

  it('split each collection over several short lines, and load it completely or not at all', () =>
    withCluster({ nodes: 1, redis: true }, async ({ client, cluster }) => {
      const [{ redisPlainAddress = '' } = {}] = cluster.nodes;
      const target = new RedisClient(Number(redisPlainAddress.split(':').at(-1)));
      await fill(target);
      await target.askAll(['SET text 1', 'HSET small f v', 'PEXPIRE hash 10000000']);
      // The temporary copy of this key is outside its pin.
      await new QuorateCommand(cluster.endpoints).expect(
        'slot pin hash --shard 1 --wait',
        0,
        /pin/,
      );
      const text = await dumped(client);
      const lines = text.trimEnd().split('\n');
      expect(Math.max(...lines.map((line) => line.length))).to.be.below(100_000);

      const items = lines.map((line, at) => parseDumpLine(line, at + 1));
      const cutAt = items.findIndex(({ part }) => part?.number === 5);
      const { key = new Uint8Array() } = items[cutAt] ?? {};
      const begun = `${lines.slice(0, cutAt).join('\n')}\n`;
      const file = join(directory, 'dump.jsonl');
      writeFileSync(file, `${begun}{"key"`);
      const rest = await dumped(client, truncateToLastCompleteKey(file));
      expect(readFileSync(file, 'utf8') + rest).to.equal(text);

      expect(await target.ask('DEL hash list set zset text small')).to.equal(6);
      let lastKey: Uint8Array | undefined;
      const onProgress = (progress: LoadProgress): void => void ({ lastKey } = progress);
      await rejects(loadDump(client, input(begun), { onProgress }), /the input lacks its part 5$/);
      expect(await target.ask(`EXISTS ${Buffer.from(key).toString()}`)).to.equal(0);
      const { records } = await loadDump(client, input(text), { after: lastKey });
      expect(records).to.be.within(1, 6);
      expect(await target.askAll(['DBSIZE', 'LRANGE list 11000 11001'])).to.deep.equal([
        6,
        ['11000', '11001'],
      ]);
      expect(await dumped(client)).to.equal(text);

      const alone = await loadDump(client, input(lines[cutAt] ?? '')).catch(
        (error: unknown) => error,
      );
      expect(alone)
        .to.have.property('message')
        .that.matches(/: part 5 does not follow part 4$/);
      target.close();
    }));
});
