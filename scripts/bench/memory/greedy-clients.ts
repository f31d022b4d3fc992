/** Clients that ask a node for far more than its memory at once, and may never read the replies. */
import { connect as connectHttp2 } from 'node:http2';
import { connect as connectTcp, type Socket } from 'node:net';
import { slotOf } from '../../../src/slots/slot.js';
import { receivedMessageBytesMax } from '../../../src/wire/grpc-call.js';
import { frameMessage } from '../../../src/wire/grpc-frame.js';
import { rpc } from '../../../src/wire/rpc.js';
import type { LocalNode } from '../../../src/testing/local-cluster.js';
import { encodeCommands } from '../load/resp-connection.js';

export const greedyClientsProgram = import.meta.filename;
const connections = 200;
const prefix = Buffer.from('large/');
export const largeKeys: readonly Buffer[] = Array.from({ length: 32 }, (_, n) =>
  Buffer.from(`large/${n}`),
);
export const largeValue = Buffer.alloc(500_000, 'value');

/** Opens one connection, and sends all its requests. If it has a harmless start, it resolves after that. */
type GreedyClient = (node: LocalNode) => void | Promise<void>;
type Reading = 'reads' | 'never reads';

/** `calls` has the encoded messages of each call. */
function createGrpcClient(
  path: string,
  calls: readonly (readonly Uint8Array[])[],
  reading: Reading,
): GreedyClient {
  const bodies = calls.map((messages) => Buffer.concat(messages.map((each) => frameMessage(each))));
  return ({ clientAddress }) => {
    const settings = { initialWindowSize: reading === 'reads' ? 1_000_000 : 0 };
    const session = connectHttp2(`http://${clientAddress}`, { settings, maxSessionMemory: 100 });
    session.on('error', ignoreDisconnect);
    const headers = { ':method': 'POST', ':path': path, 'content-type': 'application/grpc' };
    for (const body of bodies)
      session.request(headers).on('error', ignoreDisconnect).resume().end(body);
  };
}

function createRedisClient(
  commands: readonly (readonly (Buffer | string)[])[],
  reading: Reading,
): GreedyClient {
  const encodeWord = (word: Buffer | string): string => `$${word.length}\r\n${word.toString()}\r\n`;
  const pipeline = Buffer.from(
    commands.map((words) => `*${words.length}\r\n${words.map(encodeWord).join('')}`).join(''),
  );
  return (node) => {
    const socket = connectRedis(node);
    if (reading === 'reads') socket.resume();
    socket.write(pipeline);
  };
}

function connectRedis({ redisPlainAddress }: LocalNode): Socket {
  const { hostname, port } = new URL(`redis://${redisPlainAddress}`);
  return connectTcp(Number(port), hostname).on('error', ignoreDisconnect);
}

function ignoreDisconnect(): void {
  // Disconnecting these clients is one of the node's correct answers.
}

/** A client that accepts large replies, as the client library does, gets up to 40 MiB. */
const header = { replyBytesMax: receivedMessageBytesMax };

export function createGreedyClients(): Readonly<Record<string, GreedyClient>> {
  const puts = largeKeys.map((key) => ({ key, value: largeValue }));
  const gets = largeKeys.map((key) => [rpc.get.request.encode({ key })]);
  const operations = largeKeys.map((key) => ({ get: { key } }));
  const readAll = rpc.batch.request.encode({ header, operations });
  const txn = rpc.txn.request.encode({ then: operations.slice(0, 8) });
  const scan = rpc.scanPage.request.encode({ prefix });
  const watch = rpc.watch.request.encode({ key: prefix, prefix: true, current: true });
  const repeat = <T>(item: T): T[] => largeKeys.map(() => item);
  const redisGets = largeKeys.map((key) => ['GET', key]);
  return {
    'grpc-put': createGrpcClient(
      rpc.put.path,
      puts.map((put) => [rpc.put.request.encode(put)]),
      'reads',
    ),
    'grpc-pipeline-put': createGrpcClient(
      rpc.pipeline.path,
      [puts.map((put) => rpc.batch.request.encode({ operations: [{ put }] }))],
      'reads',
    ),
    'grpc-get': createGrpcClient(rpc.get.path, gets, 'reads'),
    'grpc-get-unread': createGrpcClient(rpc.get.path, gets, 'never reads'),
    'grpc-pipeline-unread': createGrpcClient(rpc.pipeline.path, [repeat(readAll)], 'never reads'),
    'grpc-txn-unread': createGrpcClient(rpc.txn.path, repeat([txn]), 'never reads'),
    'grpc-scan-unread': createGrpcClient('/quorate.v1.KV/Scan', repeat([scan]), 'never reads'),
    'grpc-range-unread': createGrpcClient(
      rpc.range.path,
      repeat([rpc.range.request.encode({ prefix })]),
      'never reads',
    ),
    'grpc-watch-unread': createGrpcClient(rpc.watch.path, repeat([watch]), 'never reads'),
    'redis-set': createRedisClient(
      largeKeys.map((key) => ['SET', key, largeValue]),
      'reads',
    ),
    'redis-get': createRedisClient(redisGets, 'reads'),
    'redis-get-unread': createRedisClient(redisGets, 'never reads'),
  };
}

/** Keys whose replies come close to the largest size. The first two are in different slots. */
export const hugeKeys = { string: 'huge/string', list: 'huge/list', hash: 'huge/hash' } as const;

/** Returns clients that each ask for one reply of about 30 MB. */
export function createHugeReplyClients(): Readonly<Record<string, GreedyClient>> {
  const { string, list, hash } = hugeKeys;
  const key = Buffer.from(string);
  const get = rpc.get.request.encode({ key });
  const txn = rpc.txn.request.encode({ header, then: [{ get: { key } }] });
  const range = rpc.range.request.encode({ prefix: key });
  const scan = rpc.scanPage.request.encode({ prefix: key, slot: slotOf(key) });
  const watch = rpc.watch.request.encode({ key, current: true });
  const readList = ['LRANGE', list, '0', '-1'];
  return {
    'huge-list': createRedisClient([readList], 'reads'),
    'huge-list-unread': createRedisClient([readList], 'never reads'),
    'huge-hash': createRedisClient([['HGETALL', hash]], 'reads'),
    'huge-string': createRedisClient([['GET', string]], 'reads'),
    'huge-string-unread': createRedisClient([['GET', string]], 'never reads'),
    'huge-write': createRedisClient([['GETEX', string, 'PERSIST']], 'reads'),
    'huge-write-unread': createRedisClient([['GETEX', string, 'PERSIST']], 'never reads'),
    'huge-multi': createRedisClient([['MULTI'], readList, ['STRLEN', string], ['EXEC']], 'reads'),
    'huge-script': createRedisClient(
      [['EVAL', "return redis.call('GETRANGE', KEYS[1], 0, 2^23)", '1', string]],
      'reads',
    ),
    'huge-rpc-get-unread': createGrpcClient(rpc.get.path, [[get]], 'never reads'),
    'huge-rpc-txn-unread': createGrpcClient(rpc.txn.path, [[txn]], 'never reads'),
    'huge-rpc-range-unread': createGrpcClient(rpc.range.path, [[range]], 'never reads'),
    'huge-rpc-range-page-unread': createGrpcClient(rpc.rangePage.path, [[range]], 'never reads'),
    'huge-rpc-scan-unread': createGrpcClient(rpc.scan.path, [[scan]], 'never reads'),
    'huge-rpc-scan-page-unread': createGrpcClient(rpc.scanPage.path, [[scan]], 'never reads'),
    'huge-rpc-watch-unread': createGrpcClient(rpc.watch.path, [[watch]], 'never reads'),
  };
}

export const tinyKeys: readonly string[] = largeKeys.map((_, n) => `tiny/${n}`);
export const tinyValue = 'v';
/** A growing pipeline has this many GETs of tiny values, and then as many of large ones. */
const growingGets = 3000;
/** A slow reader takes one chunk of at most 64 KiB in this time. */
const slowReadPauseMs = 100;

/**
 * Sends one pipeline whose values turn out to be large after thousands of tiny ones, when the node
 * has the most reads in flight. The client reads the tiny values at full speed.
 */
function createGrowingClient(reading: 'reads slowly' | 'stops reading'): GreedyClient {
  const listGets = (keys: readonly (Buffer | string)[]): string[][] =>
    Array.from({ length: growingGets }, (_, n) => ['GET', String(keys[n % keys.length])]);
  const { bytes } = encodeCommands([...listGets(tinyKeys), ...listGets(largeKeys)]);
  const tinyRepliesBytes = growingGets * `$${tinyValue.length}\r\n${tinyValue}\r\n`.length;
  return (node) =>
    new Promise((resolve) => {
      const socket = connectRedis(node).on('close', () => resolve());
      socket.write(bytes);
      socket.on('data', () => {
        if (socket.bytesRead < tinyRepliesBytes) return;
        resolve();
        socket.pause();
        if (reading === 'reads slowly') setTimeout(() => socket.resume(), slowReadPauseMs);
      });
    });
}

export function createGrowingClients(): Readonly<Record<string, GreedyClient>> {
  return {
    'growing-get-slow': createGrowingClient('reads slowly'),
    'growing-get-unread': createGrowingClient('stops reading'),
  };
}

// The clients run in a process of their own, so that they do not delay the bystander's client.
if (process.argv[1] === greedyClientsProgram) {
  const [name = '', node = ''] = process.argv.slice(2);
  const clients = {
    ...createGreedyClients(),
    ...createHugeReplyClients(),
    ...createGrowingClients(),
  };
  process.on('disconnect', () => process.exit());
  await Promise.race(
    Array.from({ length: connections }, async () => clients[name]?.(JSON.parse(node) as LocalNode)),
  );
  process.send?.('started');
}
