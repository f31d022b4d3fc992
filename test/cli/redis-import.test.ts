import { expect } from 'chai';
import { once } from 'node:events';
import { createServer, type AddressInfo } from 'node:net';
import { buildTargetOptions, parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { runImport } from '../../src/cli/redis/import-command.js';
import { RedisStore } from '../../src/cli/redis/store.js';
import { CommandReader } from '../../src/resp/protocol/command-reader.js';
import {
  array,
  bulk,
  encodeReply,
  error,
  integer,
  type Reply,
} from '../../src/resp/protocol/reply.js';

type Answer = string | number | readonly Answer[];

/** The replies of a fake LedisDB server, based on LedisDB's documentation and source code. */
const ledisAnswers: Readonly<Record<string, Answer>> = {
  info: '# Server\r\nos:linux\r\nprocess_id:7\r\n',
  'XSCAN KV  COUNT 1000': ['b', ['both', 'b']],
  'XSCAN KV b COUNT 1000': ['', ['text']],
  'XSCAN LIST  COUNT 1000': ['', ['both', 'list']],
  'XSCAN HASH  COUNT 1000': ['', ['hash']],
  'XSCAN SET  COUNT 1000': ['', []],
  'XSCAN ZSET  COUNT 1000': ['', ['zset']],
  'EXISTS both': 1,
  'LKEYEXISTS both': 1,
  'EXISTS text': 1,
  'LKEYEXISTS list': 1,
  'HKEYEXISTS hash': 1,
  'ZKEYEXISTS zset': 1,
  'TTL text': 100,
  'LTTL list': -1,
  'HTTL hash': -1,
  'ZTTL zset': -1,
  'GET text': 'hello',
  'LRANGE list 0 2': ['b', 'a', 'b'],
  'LRANGE list 3 1002': [],
  'XHSCAN hash  COUNT 3': ['f', ['g', '1', 'f', '2']],
  'XHSCAN hash f COUNT 1000': ['', []],
  'XZSCAN zset  COUNT 3': ['', ['m', '-3', 'a', '20']],
};

function toReply(answer: Answer): Reply {
  if (typeof answer === 'number') return integer(answer);
  return typeof answer === 'string' ? bulk(answer) : array(answer.map(toReply));
}

async function withLedis(run: (store: RedisStore, url: string) => Promise<void>): Promise<void> {
  const server = createServer((socket) => {
    const reader = new CommandReader({
      argumentBytesMax: 1000,
      commandBytesMax: 1000,
      argumentsMax: 10,
    });
    socket.on('error', () => undefined);
    socket.on('data', (piece) => {
      for (const read of reader.push(piece)) {
        const command = read.kind === 'command' ? read.argv.join(' ') : read.kind;
        const answer = ledisAnswers[command] ?? (/^.?(KEY)?EXISTS /.test(command) ? 0 : undefined);
        const reply = answer === undefined ? error(`ERR not found: ${command}`) : toReply(answer);
        socket.write(encodeReply(reply, 2));
      }
    });
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const url = `redis://127.0.0.1:${port}`;
  const connection = await RedisConnection.open(parseRedisUrl(url, 5000));
  try {
    await run(new RedisStore(connection), url);
  } finally {
    connection.close();
    server.close();
  }
}

describe('quorate redis import', () => {
  it('reads from LedisDB, which has a separate keyspace for each type', () =>
    withLedis(async (store) => {
      const keys: string[] = [];
      for await (const page of store.keys()) keys.push(...page.map(String));
      expect(keys).to.deep.equal(['both', 'b', 'text', 'both', 'list', 'hash', 'zset']);
      const read = async (name: string): Promise<readonly unknown[] | undefined> => {
        const type = await store.readType(Buffer.from(name));
        const value = type && (await store.read(Buffer.from(name), type));
        return value && [value.expiresAtMs, type, ...value.firstBatch.map(String)];
      };
      const startMs = Date.now();
      const [expiresAtMs, ...text] = (await read('text')) ?? [];
      expect(text).to.deep.equal(['string', 'hello']);
      expect(expiresAtMs).to.be.within(startMs + 90_000, Date.now() + 100_000);
      expect(await read('list')).to.deep.equal([0, 'list', 'b', 'a', 'b']);
      expect(await read('hash')).to.deep.equal([0, 'hash', 'g,1', 'f,2']);
      expect(await read('zset')).to.deep.equal([0, 'zset', 'm,-3', 'a,20']);
      expect(await read('b')).to.equal(undefined);
      const problem = await read('both').catch((thrown: unknown) => thrown);
      expect(problem).to.have.property('message', 'type string and list');
    }));

  it('rejects a target that is not a Quorate node', () =>
    withLedis(async (_, url) => {
      const source = parseRedisUrl(url, 5000);
      const terms = { pattern: undefined, concurrency: 1, copies: true, replaces: true };
      const request = { ...terms, deletes: true, source, targets: [source], isJson: false };
      const problem = await runImport(request).catch((thrown: unknown) => thrown);
      expect(problem)
        .to.have.property('message')
        .that.matches(/^--to: .* is not a Quorate node$/);
    }));

  it('refuses to send a token to another machine without TLS', () => {
    const flags = { timeout: '1s', output: 'table', authToken: 'token' } as const;
    const build = (endpoints: string): unknown => buildTargetOptions({ ...flags, endpoints }, 1);
    expect(build('127.0.0.1:100,localhost:200')).to.have.length(2);
    expect(() => build('127.0.0.1:100,db.invalid:200')).to.throw(/db.invalid:179 only with TLS/);
  });

  it('parses the source server from a redis:// URL', () => {
    expect(parseRedisUrl('redis://me:p%40ss@[::1]/2', 1)).to.deep.equal({
      host: '::1',
      port: 6379,
      username: 'me',
      password: 'p@ss',
      database: 2,
      isEncrypted: false,
      timeoutMs: 1,
    });
    expect(parseRedisUrl('rediss://old:1234', 1)).to.include({ port: 1234, isEncrypted: true });
    expect(() => parseRedisUrl('redis://:100%@old', 1)).to.throw(/write %25/);
    for (const wrong of ['old:6379', 'http://old', 'redis://', 'redis://old/x', 'redis://old:x'])
      expect(() => parseRedisUrl(wrong, 1), wrong).to.throw(/^the URL must be redis:/);
  });
});
