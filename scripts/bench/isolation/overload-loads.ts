/** The loads of `--only overload`, which write random keys through gRPC or a Redis port. */
import { slotOf } from '../../../src/slots/slot.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import type { CallRecorder, OpenLoopConnection } from '../load/open-loop.js';
import { encodeCommands, RespConnection, type RespRequest } from '../load/resp-connection.js';
import { openUnaryConnection } from '../load/unary-load.js';
import { generate } from './fixtures.js';
import { listScatteredKeys } from './keys.js';

/** Opens a connection to one node. */
export type Connector = (recorder: CallRecorder) => OpenLoopConnection;

/** One way in which a load arrives. */
export interface Variant {
  /** The number of requests that share a write. */
  readonly perWrite: number;
  /** The share of its capacity that a cluster should keep. */
  readonly aim?: number;
}

export interface Load {
  readonly name: string;
  /** A reply after this time does not count as useful throughput. Redis commands have no deadline. */
  readonly deadlineMs: number;
  /** The requests in flight on each connection while the capacity is measured. */
  readonly depth: number;
  readonly variants: readonly Variant[];
  /** Returns a connector for each node that takes this load. */
  listConnectors(cluster: LocalCluster): Promise<readonly Connector[]>;
}

export const grpcDeadlineMs = 2000;
const keyCount = 100_000;
const redisValue = 'v'.repeat(64);

const pickBelow = (count: number): number => Math.floor(Math.random() * count);

const putLoad: Load = {
  name: 'grpc Put',
  deadlineMs: grpcDeadlineMs,
  depth: 32,
  variants: [
    { perWrite: 8, aim: 0.8 },
    { perWrite: 1, aim: 0.7 },
  ],
  listConnectors: ({ nodes }) =>
    Promise.resolve(
      nodes.map(
        ({ clientAddress }) =>
          (recorder) =>
            openUnaryConnection(clientAddress, recorder, {
              operation: 'put',
              path: rpc.put.path,
              encodeRequest: (key, value) => rpc.put.request.encode({ key, value }),
              nextKey: () => pickBelow(keyCount),
              timeoutMs: grpcDeadlineMs,
            }),
      ),
    ),
};

/** Encodes the commands in advance, so that the generator keeps up with three times the capacity. */
function encodeWrites(
  command: string,
  keysPerCommand: number,
  keys: readonly string[],
): readonly RespRequest[] {
  return generate(Math.floor(keys.length / keysPerCommand), (n) => {
    const own = keys.slice(n * keysPerCommand, (n + 1) * keysPerCommand);
    return encodeCommands([[command, ...own.flatMap((key) => [key, redisValue])]]);
  });
}

/** Like a Redis client, the connection has no limit on the commands in flight. They wait in its socket. */
function createRedisConnector(
  address: string | undefined,
  requests: readonly RespRequest[],
): Connector {
  return (recorder) => {
    const redis = new RespConnection(address);
    const send = async (startMs: number): Promise<void> => {
      const request = requests[pickBelow(requests.length)];
      if (request !== undefined && (await redis.send(request)).error === undefined)
        recorder.recordSuccess(startMs);
      else recorder.recordFailure(startMs);
    };
    return {
      get pendingCount() {
        return redis.pendingCount;
      },
      freeCount: Infinity,
      get isClosed() {
        return redis.isClosed;
      },
      send: (startTimesMs) => {
        for (const startMs of startTimesMs) void send(startMs);
      },
      close: () => redis.close(),
    };
  };
}

const redisDefaults = { deadlineMs: Infinity, variants: [{ perWrite: 8 }] };

function definePlainLoad(command: string, keysPerCommand: number, depth: number): Load {
  const listConnectors: Load['listConnectors'] = ({ nodes }) => {
    const requests = encodeWrites(command, keysPerCommand, listScatteredKeys('k:', keyCount));
    return Promise.resolve(
      nodes.map((node) => createRedisConnector(node.redisPlainAddress, requests)),
    );
  };
  return { ...redisDefaults, name: `redis ${command}`, depth, listConnectors };
}

/** Sends each key to the cluster port of its shard's preferred leader, as a Redis Cluster client does. */
const clusterLoad: Load = {
  ...redisDefaults,
  name: 'redis cluster SET',
  depth: 32,
  listConnectors: async ({ admin, nodes }) => {
    const { shards, slots } = await admin.topology();
    const findLeader = (key: string): number | undefined => {
      const slot = slotOf(Buffer.from(key));
      const owner = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId;
      return shards.find(({ shardId }) => shardId === owner)?.nodes[0];
    };
    const keys = listScatteredKeys('k:', keyCount);
    return nodes.flatMap(({ node, redisAddress }) => {
      const own = keys.filter((key) => findLeader(key) === node);
      return own.length === 0
        ? []
        : [createRedisConnector(redisAddress, encodeWrites('SET', 1, own))];
    });
  },
};

export const overloadLoads: readonly Load[] = [
  putLoad,
  definePlainLoad('SET', 1, 32),
  definePlainLoad('MSET', 10, 4),
  clusterLoad,
];
