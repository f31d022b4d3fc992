/** Starts the two sides of the differential test: a Quorate cluster with default options, and Redis. */
import { slotOf } from '../../../src/slots/slot.js';
import { parsePort } from '../../../src/testing/ports.js';
import { bytes, leaderOf, startCluster } from '../../processes/support/fixture.js';
import { ownerOf } from '../../processes/support/migrating.js';
import { RealRedis } from '../support/real-redis.js';
import { Comparison } from './comparison.js';
import { Connection } from './connection.js';
import { mainKey } from './words.js';

export interface ServerOptions {
  readonly redisProgram: string;
  /** With several nodes, the test connects to one that does not lead the shard of the main key. */
  readonly nodes: number;
  /** The path of Quorate's entry point. Default: the current build. */
  readonly program?: string;
}

export interface Servers {
  readonly comparison: Comparison;
  stop(): Promise<void>;
}

export async function startServers({ redisProgram, ...options }: ServerOptions): Promise<Servers> {
  const fixture = await startCluster({
    ...options,
    shards: 4,
    redis: true,
    hasDefaultTimers: true,
  });
  try {
    const { cluster, client } = fixture;
    const leader = await leaderOf(cluster, await ownerOf(client, slotOf(bytes(mainKey))));
    const { redisPlainAddress = '' } = cluster.node(1 + (leader % options.nodes));
    // Redis checks the timeouts of blocking commands `hz` times a second.
    const real = await RealRedis.start(['--hz', '100', '--locale-collate', 'C'], redisProgram);
    const [ours, theirs] = [
      new Connection(parsePort(redisPlainAddress)),
      new Connection(real.path),
    ];
    const stop = (): Promise<void> => {
      for (const each of [ours, theirs, real]) each.close();
      return fixture.stop();
    };
    return { comparison: new Comparison(ours, theirs), stop };
  } catch (error) {
    await fixture.stop();
    throw error;
  }
}
