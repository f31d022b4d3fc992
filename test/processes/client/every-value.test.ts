/** Sends empty, zero, binary and largest values through every way into and out of a cluster. */
import { expect } from 'chai';
import fc from 'fast-check';
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { encodeBulkStrings, type DumpItem } from '../../../src/backup/values/dump-item.js';
import {
  writeDump,
  formatDumpLine,
  loadDump,
  parseDumpLine,
} from '../../../src/cli/kv/load-dump.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { freePorts } from '../../../src/testing/ports.js';
import { QuorateClient } from '../../../src/client/index.js';
import { isInstalled, RealRedis } from '../../resp/support/real-redis.js';
import { chooseSize } from '../../support/cases.js';
import { bytes } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const edgeValues = [[], [0], [0x30], [0xff, 0xfe], [0x0a], [0xef, 0xbb, 0xbf]].map((each) =>
  Buffer.from(each),
);
const anyValue = fc.oneof(fc.constantFrom(...edgeValues), fc.uint8Array(), fc.string().map(bytes));

function makeItems(prefix: string, values: readonly Uint8Array[]): readonly DumpItem[] {
  return values.map((value, at) => ({ key: Buffer.from([...bytes(prefix), at, 0xff]), value }));
}

/** Builds records with every edge-case value, the largest value, and the largest key. */
function makeExtremes(prefix: string): readonly DumpItem[] {
  const longest = { key: bytes(prefix.padEnd(4096, 'k')), value: bytes('') };
  return [...makeItems(prefix, [...edgeValues, Buffer.alloc(2 ** 20, 0x80)]), longest];
}

function expectSame(found: readonly DumpItem[], wanted: readonly DumpItem[]): void {
  const sortLines = (items: readonly DumpItem[]): readonly string[] =>
    items.map(({ key, value }) => formatDumpLine({ key, value })).sort();
  expect(sortLines(found)).to.deep.equal(sortLines(wanted));
}

const parseLines = (text: string): readonly DumpItem[] =>
  text.split('\n').flatMap((line, at) => (line === '' ? [] : [parseDumpLine(line, at + 1)]));
const formatLines = (items: readonly DumpItem[]): string => items.map(formatDumpLine).join('\n');

describe('edge-case values (empty, binary or of maximum size)', function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: QuorateClient;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-values-'));
    const options = {
      nodes: chooseSize({ small: 1, full: 3 }),
      shards: 2,
      basePort: 0,
      redis: true,
    };
    cluster = await LocalCluster.start({ launcher: warmHosts, ...options, directory });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  });

  after(async () => {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  async function run(...args: readonly string[]): Promise<string> {
    const { code, out, err } = await new QuorateCommand(cluster.endpoints).run(args);
    expect(code, err).to.equal(0);
    return out;
  }

  const loadItems = (items: readonly DumpItem[]): Promise<unknown> =>
    loadDump(client, Readable.from([bytes(formatLines(items))]));

  async function dumpItems(prefix: string): Promise<readonly DumpItem[]> {
    let text = '';
    const write = (lines: string): Promise<void> => Promise.resolve(void (text += lines));
    await writeDump(client, write, { prefix: bytes(prefix) });
    return parseLines(text);
  }

  /** Scans the records and copies each with an object spread, as an application might. */
  async function scanItems(prefix: string): Promise<readonly DumpItem[]> {
    const items: DumpItem[] = [];
    for await (const { kvs = [] } of client.scan({ prefix: bytes(prefix) }))
      items.push(...kvs.map((kv) => ({ ...kv })));
    return items;
  }

  it('survive load followed by dump, scan and get, even when records are copied with an object spread', async () => {
    let round = 0;
    const property = fc.asyncProperty(fc.array(anyValue), async (values) => {
      const prefix = `{p${round++}}`;
      const items = makeItems(prefix, values);
      await loadItems(items);
      expectSame(await dumpItems(prefix), items);
      expectSame(await scanItems(prefix), items);
      const replies = await Promise.all(items.map(({ key }) => client.get({ key })));
      const read = replies.flatMap(({ kv }) => (kv ? [{ ...kv }] : []));
      expectSame(read, items);
    });
    await fc.assert(property, { numRuns: 15, examples: [[edgeValues]] });
  });

  it('survive the CLI commands load, dump, scan and backup', async () => {
    const items = makeExtremes('cli');
    const [file, backup] = [join(directory, 'values.jsonl'), join(directory, 'backup')];
    writeFileSync(file, formatLines(items), { mode: 0o600 });
    await run('kv', 'load', file);
    await run('kv', 'dump', file, '--prefix', 'cli');
    expectSame(parseLines(readFileSync(file, 'utf8')), items);
    expect([statSync(file).mode & 0o777, existsSync(`${file}.partial`)]).to.eql([0o600, false]);
    expectSame(parseLines(await run('kv', 'scan', '--prefix', 'cli', '-o', 'json')), items);
    await run('backup', 'create', backup);
    expectSame(parseLines(await run('backup', 'cat', backup, '--prefix', 'cli')), items);
  });

  it('are imported from Redis unchanged', async function () {
    if (!isInstalled) this.skip();
    const items = makeExtremes('imported');
    const [port] = await freePorts(1);
    const redis = await RealRedis.start(['--port', String(port)]);
    try {
      for (const { key, value } of items)
        await redis.send([bytes('SET'), key, value].map((word) => Buffer.from(word)));
      const target = cluster.nodes[0]?.redisAddress ?? '';
      await run('redis', 'import', `redis://127.0.0.1:${port}`, '--to', target, '--match', 'imp*');
    } finally {
      redis.close();
    }
    expectSame(await scanItems('imported'), items);
  });

  it('never end up in a failed dump that looks complete, and --resume finishes that dump', async () => {
    const items = makeItems('resumed', edgeValues);
    await loadItems(items);
    const file = join(directory, 'failed.jsonl');
    const args = ['kv', 'dump', file, '--scan', '--prefix', 'resumed'];
    const [closed] = await freePorts(1);
    const nowhere = new QuorateCommand([`127.0.0.1:${closed}`]);
    const { code, err } = await nowhere.run([...args, '--timeout', '100']);
    expect([code, existsSync(file)]).to.deep.equal([1, false]);
    expect(err).to.match(/the dump is incomplete: --resume continues .*failed.jsonl.partial/);

    const [first] = await dumpItems('resumed');
    const begun = { key: first?.key ?? bytes(''), value: bytes('from the first run') };
    writeFileSync(`${file}.partial`, `${formatDumpLine(begun)}\n{"ke`);
    await run(...args, '--resume');
    const rest = items.filter(({ key }) => Buffer.compare(key, begun.key) !== 0);
    expectSame(parseLines(readFileSync(file, 'utf8')), [begun, ...rest]);
  });

  it('are loaded even from a dump line whose set or list is too large for a single command', async () => {
    const numbers = Array.from({ length: 12_000 }, (_, n) => Buffer.from(String(n)));
    const large = Array.from({ length: 6 }, (_, n) => Buffer.alloc(2 ** 20, n));
    for (const [type, words, question, answer] of [
      ['set', numbers, ['SCARD', 'set'], ':12000\r\n'],
      ['list', [...numbers, ...large], ['LPOS', 'list', '11999'], ':11999\r\n'],
    ] as const) {
      const part = { type, number: 1, isLast: true };
      await loadItems([{ key: bytes(type), type, part, value: encodeBulkStrings(words) }]);
      expect(Buffer.from(await client.command(bytes(type), question)).toString()).to.equal(answer);
    }
  });

  it('are dumped from a list whose elements range from one byte to 1 MiB', async () => {
    const key = bytes('growing');
    const words = [
      ...Array.from({ length: 3 }, () => Buffer.from('x')),
      ...Array.from({ length: 42 }, (_, n) => Buffer.alloc(2 ** 20, n)),
    ];
    for (const word of words) await client.command(key, ['RPUSH', key, word]);
    const parts = (await dumpItems('growing')).map(({ value }) => value);
    expect(Buffer.concat(parts).equals(encodeBulkStrings(words))).to.equal(true);
  });
});
