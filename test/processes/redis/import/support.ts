/** Real Redis servers and a shared cluster, for the tests of imports and exports. */
import { expect } from 'chai';
import { dirname, join, relative } from 'node:path';
import { createCertificates } from '../../../../src/cli/local/secure.js';
import { freePorts, parsePort } from '../../../../src/testing/ports.js';
import { sampleServers, type SampleServer } from '../../../rdb/samples.js';
import { findServer, isInstalled, RealRedis } from '../../../resp/support/real-redis.js';
import { chooseSize } from '../../../support/cases.js';
import { RedisClient, type RedisValue } from '../../../support/redis-client.js';
import { startCluster, type ClusterOptions, type RunningCluster } from '../../support/fixture.js';
import { QuorateCommand } from '../../support/quorate-command.js';

export interface Source {
  readonly port: number;
  readonly url: string;
  /** The path of the file that SAVE writes. */
  readonly file: string;
  readonly client: RedisClient;
  /** Executes the commands, asserts that none fails, and returns the last reply. */
  readonly run: (...commands: readonly string[]) => Promise<RedisValue>;
}

/** Names a server in a test's title. Those of conda-forge may be missing even in CI. */
export const describeServer = (server: SampleServer): string =>
  server === 'redis-7' ? server : `${server}, a redis-server of conda-forge`;

/** Returns the servers with which a test is repeated: those given at the small size, and otherwise all. */
export const chooseServers = (...small: readonly SampleServer[]): readonly SampleServer[] =>
  chooseSize<readonly SampleServer[]>({ small, full: sampleServers });

/** Returns a function that starts a server until the end of the test, or skips the test if it is not installed. */
export function useServers(): (
  test: Mocha.Context,
  server?: SampleServer,
  flags?: readonly string[],
) => Promise<Source> {
  const opened: { close(): void }[] = [];
  afterEach(() => {
    for (const each of opened.splice(0)) each.close();
  });
  return async (test, server = 'redis-7', flags = []) => {
    const program = server === 'redis-7' ? 'redis-server' : findServer(server);
    if (!isInstalled || program === undefined) test.skip();
    const [port = 0] = await freePorts(1);
    const debug = server === 'redis-6' ? '' : ' --enable-debug-command yes';
    const own = `--bind 127.0.0.1 --port ${port} --repl-diskless-sync-delay 0${debug}`.split(' ');
    const redis = await RealRedis.start([...own, ...flags], program);
    const client = new RedisClient(port);
    opened.push(client, redis);
    const run: Source['run'] = async (...commands) => {
      const replies = await client.askAll(commands);
      for (const [at, reply] of replies.entries())
        expect(String(reply), `${String(reply)} for ${commands[at]}`).not.to.match(/^-[a-z]/i);
      return replies.at(-1) ?? null;
    };
    const file = join(dirname(redis.path), 'dump.rdb');
    return { port, url: `redis://127.0.0.1:${port}`, file, client, run };
  };
}

export interface Target extends RunningCluster {
  readonly quorate: QuorateCommand;
  /** The flags that direct an import to the cluster. */
  readonly to: readonly string[];
  readonly plainPort: number;
  readonly redis: RedisClient;
}

/** Starts one cluster for the tests of a suite, and empties it before each. */
export function useTarget(options: ClusterOptions): () => Target {
  let target: Target;
  before(async () => {
    const flags = { 'redis-flush': 'true' };
    const running = await startCluster({ ...options, redis: true, flags });
    const { redisAddress = '', redisPlainAddress = '' } = running.cluster.node(1);
    const [quorate, plainPort] = [
      new QuorateCommand(running.cluster.endpoints),
      parsePort(redisPlainAddress),
    ];
    target = {
      ...running,
      quorate,
      to: ['--to', redisAddress],
      plainPort,
      redis: new RedisClient(plainPort),
    };
  });
  beforeEach(async () => expect(await target.redis.ask('FLUSHALL')).to.equal('OK'));
  after(async () => {
    target.redis.close();
    await target.stop();
  });
  return () => target;
}

export interface SecureSource extends Source {
  /** The address of the TLS port, which requires a client certificate. */
  readonly tlsAddress: string;
  /** The directory of a client certificate that the server trusts. */
  readonly certificates: string;
}

/** Adds a TLS port to a running server. The certificates are deleted with the server's directory. */
export async function enableTls(source: Source): Promise<SecureSource> {
  const { node, user } = await createCertificates(dirname(source.file));
  const [port] = await freePorts(1);
  // The paths are relative to the server's directory, because a command here cannot contain a space.
  const locate = (name: string): string => relative(dirname(source.file), join(node, name));
  await source.run(
    `CONFIG SET tls-cert-file ${locate('tls.crt')} tls-key-file ${locate('tls.key')} ` +
      `tls-ca-cert-file ${locate('ca.crt')} tls-port ${port}`,
  );
  return { ...source, tlsAddress: `127.0.0.1:${port}`, certificates: user };
}

/** Builds a command that makes a server call `command`, in Lua syntax, for each `i` from 1 to `count`. */
export const repeatCall = (count: number, command: string): string =>
  `EVAL for\ti=1,${count}\tdo\tredis.call(${command})\tend 0`;

/** Builds a collection of each type, with `count` elements. */
export const listLargeValues = (count: number): readonly string[] =>
  [
    `'rpush','L',i`,
    `'hset','H','m'..i,i`,
    `'sadd','S','m'..i`,
    `'zadd','Z',i/8,'m'..i`,
    `'xadd','X',i,'f',i`,
  ].map((command) => repeatCall(count, command));
