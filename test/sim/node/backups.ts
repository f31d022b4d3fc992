/**
 * A node simulator script that checks that backups are consistent cuts. Each chain of writes sends
 * its next write to another shard after the previous one is acknowledged. A backup that contains a
 * write must contain all earlier writes of its chain. Each cut is also stored as an incremental
 * backup, which must then hold exactly the records of the cut.
 */
import { ByteReader } from '../../../src/runtime/bytes.js';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { SlotChainReader } from '../../../src/backup/format/slot-chain-reader.js';
import type { Cut } from '../../../src/backup/cut/slot-source.js';
import { writeBackup } from '../../../src/backup/writing/write-backup.js';
import { Unhealthy } from '../../../src/cli/output.js';
import { KvError } from '../../../src/runtime/errors.js';
import { KeyKind } from '../../../storage/index.js';
import { MemoryStore } from '../../backup/support/memory-store.js';
import { SimRandom } from '../random.js';
import { createClusterAccess, fetchSlots, isBackupRefusal, joinChunks } from './backup-access.js';
import { ClientCalls, put } from './clients/client-calls.js';
import type { NodeOperator } from './node-operator.js';
import type { Script } from './node-sim.js';
import { drawNodePlan, type NodePlan } from './plan.js';
import type { NodeWorld } from './sim-node.js';

const tags = ['a', 'b', 'c', 'd'];
const chains = 3;
const place = 960;

/** Returns a plan in which slots, pins and leaders move constantly, and nodes crash. */
export function planOfBackups(seed: number): NodePlan {
  return {
    ...drawNodePlan(seed),
    nodes: 3,
    shards: 3,
    replication: 3,
    tags,
    clients: 1,
    thinkMaxMs: 100,
    batchShare: 0,
    commandShare: 0.5,
    valueBytes: 8,
    leases: false,
    quietAfterMs: 0,
    tickMs: 25,
    skew: 0,
    wallOffsetMs: 0,
    links: { delayMinMs: 0.2, delayMaxMs: 2, loss: 0, longHold: 0 },
    disk: { syncMinMs: 0.2, syncMaxMs: 5, slowest: 1 },
    segmentKib: 256,
    logKeptKib: 1024,
    replaceAfterMs: 300_000,
    freezeMsMax: 2000,
    bytesPerSecond: 33_554_432,
    faults: new Map([
      ['kill', 8000],
      ['pause', 3000],
      ['partition', 3000],
    ]),
    operations: new Map([
      ['migration begun', 200],
      ['keys pinned', 700],
      ['keys unpinned', 900],
      ['leadership transferred', 1500],
    ]),
    restartElectionsMax: 2,
  };
}

/** Statistics about the backups of one run. */
export interface BackupTally {
  taken: number;
  refused: number;
  writes: number;
  /** The total number of pins in all backups. */
  pins: number;
  /** The total number of slots that were stored as increments. */
  increments: number;
}

export class Backups implements Script {
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly tally: BackupTally;
  private readonly wanted: number;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly repository = new BackupRepository(new MemoryStore());
  private isOver = false;

  constructor(world: NodeWorld, operator: NodeOperator, tally: BackupTally, wanted: number) {
    this.world = world;
    this.operator = operator;
    this.tally = tally;
    this.wanted = wanted;
    this.random = new SimRandom(world.plan.seed);
    this.calls = new ClientCalls(world, place, this.random.split());
  }

  async play(): Promise<void> {
    const writing = Array.from({ length: chains }, (_, chain) => this.write(chain));
    while (this.tally.taken < this.wanted) {
      await this.calls.pause(this.random.between(0, 200));
      await this.backUp();
    }
    this.isOver = true;
    await Promise.all(writing);
  }

  /** Writes one chain. Each write has its own key, so a delayed one overwrites nothing. */
  private async write(chain: number): Promise<void> {
    const calls = new ClientCalls(this.world, place + 1 + chain, this.random.split());
    for (let n = 0; !this.isOver; n++) {
      const key = Buffer.from(`{${tags[(n + chain) % tags.length] ?? ''}}l-${chain}-${n}`);
      for (let isDone = false; !isDone;)
        try {
          await calls.call(put, { key, value: key }, { key, isRead: false, withinMs: 10_000 });
          isDone = true;
        } catch (error) {
          if (!(error instanceof KvError)) throw error;
        }
      this.tally.writes++;
    }
  }

  private async backUp(): Promise<void> {
    // Delay one node, so that the shards open their engine snapshots at different times.
    const far = this.random.pick(this.world.nodes)?.place ?? 1;
    this.world.links.slow(place, far, this.random.pick([30, 100, 300]) ?? 1);
    let cut: Cut;
    try {
      cut = await takeClusterSnapshot(
        createClusterAccess(this.world, this.operator, this.calls, this.random),
      );
    } catch (error) {
      if (!isBackupRefusal(error)) throw error;
      this.tally.refused++;
      this.world.trace.line(`backup refused: ${error.message}`);
      return;
    } finally {
      this.world.links.slow(place, far, 1);
    }
    try {
      const fetched = await fetchSlots(cut);
      const keys = new Set((await readValueRecords(fetched)).keys());
      await this.storeIncrement(fetched);
      this.tally.taken++;
      this.tally.pins += cut.sources.filter(
        ({ metadata: saved }) => saved.pin !== undefined,
      ).length;
      for (let chain = 0; chain < chains; chain++) requireChain(chain, keys);
    } catch (error) {
      // The backup may fail because a node was killed while it was being read.
      if (!(error instanceof Unhealthy && error.cause instanceof KvError)) throw error;
      this.world.trace.line(`backup broke off: ${error.message}`);
    } finally {
      await cut.close();
    }
  }

  private async storeIncrement(cut: Cut): Promise<void> {
    const { manifest, copied } = await writeBackup(this.repository, cut, { since: 'latest' });
    this.tally.increments += copied.filter(({ increments }) => increments !== undefined).length;
    const reader = new SlotChainReader(this.repository.store, manifest.packs, manifest.slots);
    for (const [n, source] of cut.sources.entries()) {
      const stored = await joinChunks(reader.readAll(manifest.slots.slice(n, n + 1)));
      if (!stored.equals(await joinChunks(source.readChunks())))
        throw new Error(`an incremental backup differs from slot ${source.metadata.slot}`);
    }
  }
}

/** Returns the encoded value record of each key in a cut. */
export async function readValueRecords({ sources }: Cut): Promise<ReadonlyMap<string, Buffer>> {
  const keys = new Map<string, Buffer>();
  for (const source of sources)
    for await (const piece of source.readChunks()) {
      const reader = new ByteReader(piece);
      while (reader.remaining > 0) {
        const kind = reader.u8();
        reader.u64();
        const key = reader.lengthPrefixed().toString();
        const record = reader.lengthPrefixed();
        if (kind !== KeyKind.value) continue;
        if (keys.has(key)) throw new Error(`a backup has ${key} twice`);
        keys.set(key, record);
      }
    }
  return keys;
}

function requireChain(chain: number, keys: ReadonlySet<string>): void {
  const found = [...keys].flatMap((key) => {
    const [, of, n] = /^\{.\}l-(\d+)-(\d+)$/.exec(key) ?? [];
    return Number(of) === chain ? [Number(n)] : [];
  });
  const last = Math.max(-1, ...found);
  if (found.length === last + 1) return;
  const numbers = new Set(found);
  const missing = Array.from({ length: last }, (_, n) => n).filter((n) => !numbers.has(n));
  throw new Error(
    `a backup has write ${last} of chain ${chain}, and not ${missing.slice(0, 10).join(', ')}`,
  );
}
