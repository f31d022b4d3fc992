import { EventEmitter, once } from 'node:events';
import { Readable } from 'node:stream';
import { expect } from 'chai';
import {
  encodeBulkStrings,
  type CollectionType,
  type DumpItem,
} from '../../../src/backup/values/dump-item.js';
import { isTemporaryKey } from '../../../src/cli/kv/collection-steps.js';
import { formatDumpLine, loadDump, type LoadProgress } from '../../../src/cli/kv/load-dump.js';
import { encodePayload } from '../../../src/cli/redis/restore-payload.js';
import { RedisConnection } from '../../../src/cli/redis/connection.js';
import { parseRedisUrl } from '../../../src/cli/redis/redis-commands.js';
import { buildBatchCommands } from '../../../src/cli/redis/spooled-keys.js';
import { RedisStore } from '../../../src/cli/redis/store.js';
import type { RedisValue } from '../../../src/cli/redis/value.js';
import { Encoding } from '../../../src/rdb/format.js';
import type { QuorateClient } from '../../../src/client/index.js';
import { laterMs } from '../../rdb/samples.js';
import { bytes, shareCluster, text } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

type Form = (key: Uint8Array, word: string) => readonly DumpItem[];

const toBuffers = (words: string): Buffer[] => words.split(' ').map((word) => Buffer.from(word));
const toLines = (items: readonly DumpItem[]): string =>
  items.map((item) => `${formatDumpLine(item)}\n`).join('');

/** Builds a collection with one line for each of `parts`, in which `?` stands for the word. */
function inParts(type: CollectionType, ...parts: readonly string[]): Form {
  return (key, word) =>
    parts.map((words, at) => ({
      key,
      type,
      value: encodeBulkStrings(toBuffers(words.replace('?', word))),
      part: { type, number: at + 1, isLast: at === parts.length - 1 },
    }));
}

/** Each form of line takes another path to the cluster. */
const forms: Readonly<Record<string, Form>> = {
  string: (key, word) => [{ key, value: bytes(word) }],
  ttl: (key, word) => [{ key, value: bytes(word), ttlMs: 3_600_000 }],
  expiring: (key, word) => [{ key, value: bytes(word), expiresAtMs: laterMs }],
  payload: (key, word) => [{ key, type: 'set', value: encodePayload('set', [toBuffers(word)]) }],
  small: inParts('zset', 'a 1 a 2.50 ? -inf'),
  list: inParts('list', 'a b', '?'),
  set: inParts('set', 'a ?', 'a'),
  hash: inParts('hash', 'a 1', 'b ?'),
  zset: inParts('zset', 'a 1.0', '? 2'),
  stream: inParts('stream', '4 ENTRY 1-0 f ?', '4 HEAD 1-0 1 0-0'),
  pinned: inParts('hash', 'a 1', 'b ?'),
};
const names = Object.keys(forms);

const buildItems = (prefix: string, word: string): readonly DumpItem[] =>
  Object.entries(forms).flatMap(([name, form]) => form(bytes(`${prefix}${name}`), word));

/** Returns the keys that were reported as conflicts. */
async function load(
  client: QuorateClient,
  items: readonly DumpItem[],
  replaces = false,
): Promise<readonly unknown[]> {
  const conflicts: unknown[] = [];
  const onConflict = (key: Uint8Array): void => void conflicts.push(text(key));
  await loadDump(client, Readable.from([bytes(toLines(items))]), { replaces, onConflict });
  return conflicts;
}

async function ask(client: QuorateClient, line: string): Promise<string | undefined> {
  const words = line.split(' ');
  return text(await client.command(bytes(words[1] ?? ''), words));
}

/** Returns for the key of each form whether its value contains the word. */
function findWord(client: QuorateClient, prefix: string, word: string): Promise<unknown[]> {
  return Promise.all(
    names.map(async (name) => (await ask(client, `DUMP ${prefix}${name}`))?.includes(word)),
  );
}

/** Loads the items, and calls `meanwhile` when only the first has been written. The second must be large. */
async function loadWithPause(
  client: QuorateClient,
  items: readonly DumpItem[],
  meanwhile: () => Promise<unknown>,
  replaces = false,
): Promise<LoadProgress> {
  const progress = new EventEmitter();
  const firstPartWritten = once(progress, 'batch');
  async function* readInput(): AsyncGenerator<Uint8Array> {
    // The second line does not fit the first batch, and so starts it.
    yield bytes(toLines(items.slice(0, 2)));
    await firstPartWritten;
    await meanwhile();
    yield bytes(toLines(items.slice(2)));
  }
  const onProgress = (): void => void progress.emit('batch');
  return loadDump(client, Readable.from(readInput()), { replaces, onProgress });
}

const buildLongList = (key: string, word: string): readonly DumpItem[] =>
  inParts('list', '?', 'x'.repeat(600_000), '?')(bytes(key), word);

/** Returns a client that deletes a key just before it first reads its value or type. */
function deleteBeforeReading(client: QuorateClient): QuorateClient {
  const deletions = new Map<unknown, Promise<unknown>>();
  const deleteOnce = (key: Uint8Array): Promise<unknown> | undefined => {
    if (!deletions.has(text(key)) && !isTemporaryKey(Buffer.from(key)))
      deletions.set(text(key), client.delete({ key }));
    return deletions.get(text(key));
  };
  const overrides: Pick<QuorateClient, 'get' | 'commands'> = {
    get: async (request, options) => {
      await deleteOnce(request.key);
      return client.get(request, options);
    },
    commands: async (key, commands, options) => {
      if (String(commands[0]?.[0]) === 'TYPE') await deleteOnce(key);
      return client.commands(key, commands, options);
    },
  };
  return Object.assign(Object.create(client) as QuorateClient, overrides);
}

/** The values of an import that take different paths to the cluster. */
function buildImportValues(word: string): Readonly<Record<string, RedisValue>> {
  const small = { expiresAtMs: 0, firstBatch: [toBuffers(word)], laterBatches: undefined };
  const rows = [toBuffers(`ENTRY 1-0 f ${word}`), toBuffers('HEAD 1-0 1 0-0')];
  return {
    string: { ...small, type: 'string' },
    small: { ...small, type: 'set' },
    stream: { ...small, type: 'stream', firstBatch: rows },
    pinned: { ...small, type: 'stream', firstBatch: rows },
    large: { ...small, type: 'list', laterBatches: Readable.from([small.firstBatch]) },
  };
}

describe('kv load into keys that exist', function () {
  this.timeout(120_000);
  const withCluster = shareCluster({ nodes: 1, shards: 2, redis: true });
  const everywhere = names.map(() => true);

  it('D865: accepts equal values, keeps and names other ones, and overwrites only with --replace', () =>
    withCluster(async ({ client, cluster }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect('slot pin pinned --shard 1 --wait', 0, /pin/);
      const [live, stale] = [buildItems('', 'live'), buildItems('', 'stale')];
      for (let round = 0; round < 2; round++) expect(await load(client, live)).to.eql([]);
      const input = toLines([...stale, { key: bytes('missing'), value: bytes('v') }]);
      const { out, err } = await quorate.expect('kv load --timeout 45s', 3, /add --replace/, input);
      expect(out).to.equal('1 records loaded\n');
      expect(err.match(/(?<=has another value: ')\w+/g)).to.eql(names);
      expect(await findWord(client, '', 'live')).to.eql(everywhere);
      await quorate.expect('kv load --replace --timeout 45s', 0, /^12 records loaded\n$/, input);
      expect(await findWord(client, '', 'stale')).to.eql(everywhere);
      await quorate.expect('kv count --timeout 45s', 0, /^12\b/);
    }));

  it('reports a key of another type, a longer list and a larger set, but not another order or expiry', () =>
    withCluster(async ({ client }) => {
      for (const line of [
        'SADD k1 a',
        'SET k2 a',
        'RPUSH k3 a b',
        'SADD k4 a b',
        'HSET k5 b 2 a 1',
        'SET k6 v EX 900',
      ])
        await ask(client, line);
      const conflicts = await load(client, [
        { key: bytes('k1'), value: bytes('') },
        ...inParts('hash', 'a 1')(bytes('k2'), ''),
        ...inParts('list', 'a')(bytes('k3'), ''),
        ...inParts('set', 'a')(bytes('k4'), ''),
        ...inParts('hash', 'a 1 b 2')(bytes('k5'), ''),
        { key: bytes('k6'), value: bytes('v'), ttlMs: 5 },
      ]);
      expect(conflicts).to.eql(['k1', 'k2', 'k3', 'k4']);
    }));

  it('D865: keeps a key that a client creates between the parts of a collection', () =>
    withCluster(async ({ client }) => {
      const result = await loadWithPause(client, buildLongList('raced', 'a'), () =>
        ask(client, 'RPUSH raced mine'),
      );
      expect(result).to.include({ records: 0, conflicts: 1 });
      expect(await ask(client, 'LRANGE raced 0 -1')).to.equal('*1\r\n$4\r\nmine\r\n');
    }));

  it('D918: does not mix two loads of one collection', () =>
    withCluster(async ({ client }) => {
      const loadOther = (): Promise<unknown> => load(client, buildLongList('shared', 'b'), true);
      await loadWithPause(client, buildLongList('shared', 'a'), loadOther, true);
      const answers = ['LLEN shared', 'LINDEX shared 0', 'LINDEX shared 2'].map((line) =>
        ask(client, line),
      );
      expect(await Promise.all(answers)).to.eql([':3\r\n', '$1\r\na\r\n', '$1\r\na\r\n']);
    }));

  it('writes a key that vanishes between the refused write and the comparison', () =>
    withCluster(async ({ client }) => {
      await load(client, buildItems('gone:', 'live'));
      expect(await load(deleteBeforeReading(client), buildItems('gone:', 'next'))).to.eql([]);
      expect(await findWord(client, 'gone:', 'next')).to.eql(everywhere);
    }));

  it('D919: is matched by the writes of redis import, which keep a key that was created after their comparison', () =>
    withCluster(async ({ client, cluster }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect('slot pin import:pinned --shard 1 --wait', 0, /pin/);
      const url = parseRedisUrl(`redis://${cluster.node(1).redisAddress}`, 45_000);
      const store = new RedisStore(await RedisConnection.open(url));
      const writeAll = (word: string, replaces = false): Promise<boolean[]> =>
        Promise.all(
          Object.entries(buildImportValues(word)).map(([name, value]) =>
            store.write(Buffer.from(`import:${name}`), value, replaces),
          ),
        );
      try {
        for (let round = 0; round < 2; round++)
          expect(await writeAll('live')).not.to.include(false);
        expect(await writeAll('stale')).not.to.include(true);
        const [key, value] = [Buffer.from('import:string'), Buffer.from('stale')];
        for (const expiresAtMs of [0, laterMs]) {
          const keys = [{ key, value, expiresAtMs, encoding: Encoding.string, expandedBytes: 0 }];
          await store.connection.executeTransaction(buildBatchCommands(keys, 12, false));
        }
        for (const name of Object.keys(buildImportValues('')))
          expect(await ask(client, `DUMP import:${name}`), name).to.include('live');
        expect(await store.connection.execute('KEYS', 'import:*')).to.have.length(5);
        expect(await writeAll('stale', true)).not.to.include(false);
      } finally {
        store.connection.close();
      }
    }));

  it('D866: keeps the first value of a key, or with --replace the last one, whatever forms they have', () =>
    withCluster(async ({ client }) => {
      const listTwice = (prefix: string): readonly DumpItem[] => [
        ...buildItems(prefix, 'first'),
        ...names.map((name) => ({ key: bytes(`${prefix}${name}`), value: bytes('last') })),
      ];
      expect(await load(client, listTwice('kept:'))).to.eql(names.map((name) => `kept:${name}`));
      expect(await findWord(client, 'kept:', 'first')).to.eql(everywhere);
      await load(client, listTwice('replaced:'), true);
      expect(await findWord(client, 'replaced:', 'last')).to.eql(everywhere);
    }));
});
