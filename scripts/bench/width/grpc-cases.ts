/** The cases of the width that use the gRPC port: through stubs, the client library and the CLI. */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { promisify } from 'node:util';
import type { connect } from '../../../src/client/index.js';
import { projectRoot } from '../../project-root.js';
import { ManyKeyLoad } from '../compare/many-key-tables.js';
import { GrpcConnection } from '../coordination/grpc-connection.js';
import {
  etcdWatchApi,
  openWatchers,
  quorateWatchApi,
  type WatchApi,
} from '../coordination/watchers.js';
import { limitDuration, valueBytes } from '../load/key-space.js';
import { LoadRecorder, type ConnectedLoad, type LoadStats } from '../load/load-stats.js';
import { writeRedisKey } from '../load/redis-keys.js';
import { runUnaryLoad } from '../load/unary-load.js';
import { readChildCpuSeconds } from '../process-figures.js';
import type { ComparedStore } from '../stores/compared-store.js';
import { connectToEtcd, connectToQuorate, type Stub } from './grpc-stubs.js';
import {
  checkReply,
  loadKeysOnce,
  openClosedLoop,
  pickBelow,
  type Build,
  type ClosedLoop,
  type OpenLoad,
  type WidthCase,
} from './width-case.js';

type KeyValueStub = Pick<Stub, 'put' | 'get' | 'close'>;

const execFileAsync = promisify(execFile);
const small = randomBytes(valueBytes);
const watcherCount = 200;

/** Defines puts of new keys and gets of the loaded ones, with a generator that writes HTTP/2 frames directly. */
function defineUnaryCases(keys: number): readonly WidthCase[] {
  const newKeys = new ManyKeyLoad(keys);
  const put = (store: ComparedStore, connections: number, streams: number, seconds: number) =>
    newKeys.run(store, { operation: 'put', route: 'follower', connections, streams }, seconds);
  const get: typeof put = async (store, connections, streams, seconds) =>
    runUnaryLoad({
      addresses: [(await store.findFollower()).address],
      operation: 'get',
      path: store.getPath,
      encodeRequest: store.encodeGetRequest,
      writeKey: writeRedisKey,
      connections,
      streams,
      nextKey: limitDuration(() => pickBelow(keys), seconds),
    });
  const shapes = [
    [64, 16],
    [64, 1],
    [1, 1],
  ] as const;
  return Object.entries({ get, put }).flatMap(([operation, send]) =>
    shapes.map(([connections, streams]): WidthCase => {
      const open: OpenLoad<ComparedStore> = async (store) => {
        await loadKeysOnce(store, () => store.loadKeys(keys));
        return { run: (seconds) => send(store, connections, streams, seconds) };
      };
      const name = connections === 1 ? `lone ${operation}` : `${operation} 64 x ${streams}`;
      return { name, codePath: `gRPC ${operation}`, onQuorate: open, onEtcd: open };
    }),
  );
}

function openOnFollower(
  loop: ClosedLoop<Stub>,
  connectTo: (address: string) => Stub,
): OpenLoad<ComparedStore> {
  return async (store) => {
    const { address } = await store.findFollower();
    return openClosedLoop(loop, () => connectTo(address));
  };
}

const defineStubCase = (name: string, loop: ClosedLoop<Stub>): WidthCase => ({
  name,
  codePath: 'gRPC stubs',
  onQuorate: openOnFollower(loop, connectToQuorate),
  onEtcd: openOnFollower(loop, connectToEtcd),
});

async function expectValue(stub: KeyValueStub, key: string, value: Buffer): Promise<void> {
  const found = await stub.get(key);
  checkReply(found !== undefined && value.equals(found), found);
}

function defineSizeCases(size: string, bytes: number, keys: number): readonly WidthCase[] {
  const value = randomBytes(bytes);
  const fill = (stub: Stub, n: number): Promise<unknown> => stub.put(`${size}/${n}`, value);
  const get = (stub: Stub): Promise<void> => expectValue(stub, `${size}/${pickBelow(keys)}`, value);
  return [
    defineStubCase(`put of ${size}`, { clients: 8, operate: (stub, n) => fill(stub, n % keys) }),
    defineStubCase(`get of ${size}`, { clients: 8, keys, fill, operate: get }),
  ];
}

/** A scan reads every key of the slots that can have its prefix, so it is timed with a hash tag. */
const defineListing = (prefix: string, order: 'sorted' | 'any'): ClosedLoop<Stub> => ({
  clients: 4,
  keys: 1000,
  fill: (stub, n) => stub.put(prefix + n, small),
  operate: async (stub) => {
    const count = await stub.list(prefix, order);
    checkReply(count === 1000, count);
  },
});

const stubLoops: Readonly<Record<string, ClosedLoop<Stub>>> = {
  'Txn on one key': {
    clients: 64,
    keys: 1000,
    fill: (stub, n) => stub.put(`txn/${n}`, small),
    operate: async (stub, n) =>
      checkReply(await stub.compareAndPut(`txn/${n % 1000}`, small), 'a failed comparison'),
  },
  'range of 1000 keys': defineListing('range/', 'sorted'),
  'scan of 1000 keys': defineListing('{scan}/', 'any'),
  'free lock and its release': {
    clients: 16,
    operate: (stub, n) => stub.lockAndUnlock(`free-${n % 1000}`),
  },
};

/** An operation is a put that has been acknowledged, and that every watcher has received. */
function openWatchedPuts(api: WatchApi): OpenLoad<ComparedStore> {
  return async (store) => {
    const { address } = await store.findFollower();
    const key = Buffer.from('watched');
    const writer = new GrpcConnection(address);
    const connections = [writer];
    let missing = 0;
    let settle: (error?: Error) => void = () => undefined;
    await openWatchers({
      count: watcherCount,
      connect: () => {
        const connection = new GrpcConnection(address);
        connections.push(connection);
        return connection;
      },
      watch: (connection, _, handlers) => api.watch(connection, key, handlers),
      onEvent: () => (--missing === 0 ? settle() : undefined),
      onFailure: (error) => settle(error),
    });
    const waitForEvents = (): Promise<void> =>
      new Promise((resolve, reject) => {
        missing = watcherCount;
        settle = (error) => (error === undefined ? resolve() : reject(error));
      });
    const put = (): Promise<unknown> => Promise.all([waitForEvents(), api.put(writer, key, small)]);
    return {
      run: (seconds) => LoadRecorder.repeat([put], seconds),
      close: () => connections.forEach((connection) => connection.close()),
    };
  };
}

/** The tasks share one client, which finds the leaders. etcd gets the same calls through its stubs. */
function defineLibraryCase(name: string, clients: number): WidthCase {
  const loop: ClosedLoop<KeyValueStub> = {
    clients,
    operate: async (stub, n) => {
      await stub.put(`library/${n % 1000}`, small);
      await expectValue(stub, `library/${n % 1000}`, small);
    },
  };
  const onQuorate: OpenLoad<Build> = async ({ programs, addresses }) => {
    const url = pathToFileURL(programs.client).href;
    const library = (await import(url)) as { readonly connect: typeof connect };
    const connection = library.connect({ endpoints: addresses });
    const store = connection.bytes();
    return openClosedLoop(loop, () => ({
      put: (key, value) => store.put(key, value),
      get: (key) => store.get(key),
      close: () => connection.close(),
    }));
  };
  return { name, codePath: 'library', onQuorate, onEtcd: openOnFollower(loop, connectToEtcd) };
}

/** The CPU time of these loads is that of the program, and not that of the nodes. */
function repeatProgram(args: readonly string[], output: RegExp): ConnectedLoad {
  const runProgram = async (): Promise<void> => {
    const { stdout } = await execFileAsync(process.execPath, args);
    checkReply(output.test(stdout), stdout);
  };
  const run = (seconds: number): Promise<LoadStats> => LoadRecorder.repeat([runProgram], seconds);
  return { run, readCpuSeconds: readChildCpuSeconds };
}

function defineCliCase(command: readonly string[], output: RegExp): WidthCase {
  const onQuorate: OpenLoad<Build> = async (build) => {
    const compiled = join(build.programs.server, '../..');
    // Like this build, a commit gets a bundle of its CLI, with a code cache for this Node.js.
    const bundler = join(compiled, 'scripts/bundle-cli.js');
    if (compiled !== join(projectRoot, 'dist') && existsSync(bundler))
      await execFileAsync(process.execPath, [bundler]);
    const { address } = await build.findFollower();
    const program = join(compiled, 'src/cli/quorate.js');
    return repeatProgram([program, ...command, '--endpoints', address], output);
  };
  const onNodeJs = (): Promise<ConnectedLoad> => Promise.resolve(repeatProgram(['-e', '0'], /^$/));
  return { name: `quorate ${command[0]}`, codePath: 'gRPC stubs', onQuorate, onNodeJs };
}

export function listGrpcCases(keys: number): readonly WidthCase[] {
  return [
    // The gets check the loaded values, so they must run before the Redis cases overwrite them.
    ...defineUnaryCases(keys),
    ...Object.entries(stubLoops).map(([name, loop]) => defineStubCase(name, loop)),
    {
      name: `put to ${watcherCount} watchers`,
      codePath: 'gRPC stubs',
      onQuorate: openWatchedPuts(quorateWatchApi),
      onEtcd: openWatchedPuts(etcdWatchApi),
    },
    ...defineSizeCases('10 KB', 10_000, 200),
    ...defineSizeCases('1 MB', 1_000_000, 8),
    defineLibraryCase('library: 64 x put and get', 64),
    defineLibraryCase('library: lone put and get', 1),
    defineCliCase(['put', 'cli', 'value'], /revision/),
  ];
}
