/**
 * What a node takes from the machine it runs on: files, sockets and chance. The simulator has a
 * machine of its own for the same node.
 */
import { randomInt } from 'node:crypto';
import { statfs } from 'node:fs/promises';
import { join } from 'node:path';
import type { Dial } from '../../proto/dial.js';
import { watchTopology, type TopologyWatchOptions } from '../../proto/topology-watch.js';
import { MemoryEngine, RocksEngine, defaultDependencies as realLog } from '../../storage/index.js';
import type { Engine, RaftLogDependencies } from '../../storage/index.js';
import type { Permissions } from '../auth/permissions.js';
import { MiB } from '../bytes.js';
import { Forwarder, type RpcForwarder } from '../router/forwarder.js';
import { readPermissionsFile, writePermissionsFile } from '../cluster/rights-keeper.js';
import { readTopologyCache, writeTopologyCache } from '../cluster/topology-cache.js';
import type { Config } from '../config/config.js';
import { Identity, makeDataDirectory } from '../config/identity.js';
import type { Topology } from '../meta/topology.js';
import type { Clock } from '../observe/clock.js';
import { TcpTransport, type TcpTransportOptions } from '../transport/tcp-transport.js';
import type { Transport } from '../transport/transport.js';
import { recordCacheMib } from '../config/limits.js';

/** The transport of a node, which follows the addresses of the others. */
export type PeerTransport = Transport &
  Pick<
    TcpTransport,
    'updatePeers' | 'queues' | 'isDiskFull' | 'isDiskFullAt' | 'redisAddress' | 'ledShards'
  >;

export type NodeIdentity = Pick<
  Identity,
  | 'nodeId'
  | 'directoryId'
  | 'hasKnownPeers'
  | 'assignNodeId'
  | 'deleteIfNew'
  | 'retire'
  | 'findDirectoryId'
  | 'remember'
>;

export interface Platform {
  /**
   * Locks the data directory, too, until the engine is closed or the process ends: opened before
   * anything else there. Rejects with EngineLocked.
   */
  openEngine(config: Config): Promise<Engine>;
  /** Whose the data directory is. `hasData`: a new one is refused. Throws IdentityMismatch. */
  openIdentity(config: Config, hasData: boolean): NodeIdentity;
  readonly raftLog: RaftLogDependencies;
  /** The last topology that this node knew. */
  readTopology(config: Config): Topology | undefined;
  writeTopology(config: Config, topology: Topology): void;
  /** The last rights that this node knew. */
  readPermissions(config: Config): Permissions | undefined;
  writePermissions(config: Config, rights: Permissions): void;
  /** Left for the data directory. */
  freeBytes(directory: string): Promise<number>;
  /** To the client ports of other nodes. */
  openForwarder(clock: Clock, dial: Dial): RpcForwarder;
  watchTopology(options: TopologyWatchOptions): () => void;
  createTransport(options: TcpTransportOptions): PeerTransport;
  /** Unsigned 32-bit. */
  randomSeed(): number;
}

/** Keeps the lock of the data directory, which only RocksDB can take, as long as it is open. */
class LockingMemoryEngine extends MemoryEngine {
  private readonly lockHolder: RocksEngine;

  constructor(lockHolder: RocksEngine) {
    super();
    this.lockHolder = lockHolder;
  }

  override async close(): Promise<void> {
    await super.close();
    await this.lockHolder.close();
  }
}

export const realPlatform: Platform = {
  async openEngine({ engine, dataDirectory, engineMemoryMib, clusterId, nodeId }) {
    makeDataDirectory(dataDirectory);
    // Before the lock, which says less of a directory whose node is running.
    Identity.checkOwner({ directory: dataDirectory, clusterId, nodeId });
    const directory = join(dataDirectory, 'state');
    if (engine === 'memory') {
      // Opened for its lock alone.
      return new LockingMemoryEngine(
        await RocksEngine.open({ directory, memoryBytesMax: 8 * MiB }),
      );
    }
    const memoryBytesMax = engineMemoryMib * MiB;
    const recordCacheBytes = recordCacheMib(engineMemoryMib) * MiB;
    return RocksEngine.open({ directory, memoryBytesMax, recordCacheBytes });
  },
  openIdentity({ clusterId, nodeId, dataDirectory: directory, join: addresses }, hasData) {
    return addresses.length === 0
      ? Identity.open({ directory, clusterId, nodeId, hasData })
      : Identity.openToJoin({ directory, clusterId, hasData });
  },
  raftLog: realLog,
  readTopology: ({ dataDirectory }) => readTopologyCache(dataDirectory),
  writeTopology: ({ dataDirectory }, topology) => {
    writeTopologyCache(dataDirectory, topology);
  },
  readPermissions: ({ dataDirectory }) => readPermissionsFile(dataDirectory),
  writePermissions: ({ dataDirectory }, rights) => {
    writePermissionsFile(dataDirectory, rights);
  },
  async freeBytes(directory) {
    const { bavail, bsize } = await statfs(directory);
    return bavail * bsize;
  },
  openForwarder: (clock, dial) => new Forwarder(clock, dial),
  watchTopology,
  createTransport: (options) => new TcpTransport(options),
  randomSeed: () => randomInt(2 ** 32),
};
