/** A replica with a key index, which a test can read in several ways, crash, and replace by a snapshot. */
import { groupId } from '../../../raft/index.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import type { Write } from '../../../src/shard/apply/command.js';
import { IndexJob, type IndexedReplica } from '../../../src/shard/indexing/index-job.js';
import type { ShardView, ViewQuery } from '../../../src/shard/reads/views/shard-view.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import {
  decodeIndexEntry,
  decodeSlotKey,
  exportSnapshot,
  importSnapshot,
  KeyKind,
  MemoryEngine,
  putAppliedMarker,
  slotRange,
  type KeyRange,
  type Pair,
} from '../../../storage/index.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

/** With these limits, a job on a few keys has many steps. */
const smallSteps = { keysPerTask: 3, deletesPerStep: 2 };

/** The state machine of a shard that has no slots until some migrate to it. */
export class SlotlessShard extends ShardMachine {
  protected override initialSlots = [];

  override async load(): Promise<void> {
    await super.load();
    this.initialSlots = [];
  }
}

/** Reads a view to its end, as `key=value`. */
export async function readView(view: ShardView): Promise<readonly string[]> {
  const found: string[] = [];
  for (;;) {
    const { kvs, done } = await view.read(100);
    found.push(...kvs.map(({ key, value }) => `${text(key)}=${text(value)}`));
    if (done) return found;
  }
}

function serve(replica: Replica): ServedShard {
  const served = new ServedShard(replica);
  served.group.caughtUpAtMs = 0;
  return served;
}

export class IndexedShard implements IndexedReplica {
  served: ServedShard;
  readonly group = {
    id: groupId(1),
    isRestoring: false,
    runBetweenBatches: <T>(work: () => Promise<T>): Promise<T> => this.replica.idle.then(work),
  };
  private job: IndexJob | undefined;

  constructor(replica = Replica.fresh()) {
    this.served = serve(replica);
  }

  get replica(): Replica {
    return this.served.replica;
  }

  get machine(): ShardMachine {
    return this.replica.machine;
  }

  async put(keys: readonly string[]): Promise<void> {
    await this.replica.write(keys.map((key) => write(put(key, 'v'))));
  }

  /** Runs steps of the build and the sweeps, by default until none is due. */
  async runIndexSteps(count = 10_000): Promise<void> {
    const { keyIndex } = this.machine;
    for (let n = 0; n < count && (keyIndex.phase !== 'complete' || keyIndex.hasStaleEntries); n++) {
      this.job ??= new IndexJob(this, smallSteps);
      if ((await this.job.runStep()) === undefined) this.job = undefined;
    }
  }

  open(query: ViewQuery): Promise<ShardView> {
    return this.served.shard.views.open(query);
  }

  async listKeys(prefix = '', more: Partial<ViewQuery> = {}): Promise<readonly string[]> {
    const found = await readView(
      await this.open({ range: prefixInterval(bytes(prefix)), ...more }),
    );
    return found.map((pair) => pair.slice(0, pair.lastIndexOf('=')));
  }

  /** Lists the entries of the index as `key@slot/instance`. */
  async listEntries(): Promise<readonly string[]> {
    const entries = (await this.readPairs(this.machine.keyIndex.range)).map(({ key }) =>
      decodeIndexEntry(key),
    );
    return entries.map(({ userKey, slot, instance }) => `${text(userKey)}@${slot}/${instance}`);
  }

  /** Finds the stored values by a full scan of the engine. */
  async scanValues(): Promise<readonly { key: string; slot: number; stored: Uint8Array }[]> {
    const { prefix } = this.replica;
    const pairs = await this.readPairs({ start: prefix, end: slotRange(prefix, 0xfffd).end });
    return pairs.flatMap(({ key, value: stored }) => {
      if (key[18] !== KeyKind.value) return [];
      const { userKey, slot } = decodeSlotKey(key);
      return [{ key: text(userKey), slot, stored }];
    });
  }

  /** Loses the last `lost` writes of a memory engine, restarts, and replays the log. */
  async crash(lost: number, stepsBeforeReplay = 0): Promise<void> {
    const { applied: log, engine } = this.replica;
    if (!(engine instanceof MemoryEngine)) return this.machine.load();
    const restarted = await this.replica.crash(lost);
    [this.served, this.job] = [serve(restarted), undefined];
    restarted.applied.push(...log.slice(0, restarted.index));
    await this.runIndexSteps(stepsBeforeReplay);
    await restarted.apply(log.slice(restarted.index));
  }

  /** Installs the snapshot of another replica, which has applied further writes. */
  async installSnapshot(missed: readonly Write[]): Promise<void> {
    const { replica, machine } = this;
    const { engine, prefix } = replica;
    const leader = await replica.copyTo(new MemoryEngine(), 9);
    await leader.write(missed);
    this.group.isRestoring = true;
    const [begin, end] = [engine.batch(), engine.batch()];
    const derivedRanges = machine.dropDerivedData(begin);
    await engine.write(begin, { sync: true });
    for (const range of derivedRanges) await engine.clear(range);
    await importSnapshot(
      engine,
      machine,
      await exportSnapshot(leader.engine, leader.machine.range),
    );
    putAppliedMarker(end, prefix, leader);
    await engine.write(end, { sync: true });
    await machine.load();
    replica.index = leader.index;
    replica.applied.push(...leader.applied);
    this.group.isRestoring = false;
  }

  private async readPairs(range: KeyRange): Promise<readonly Pair[]> {
    const pages = this.replica.engine.iterate({ ...range, pageBytesMax: 1 << 24 });
    const pairs: Pair[] = [];
    for (let page = await pages.next(); page.length > 0; page = await pages.next())
      pairs.push(...page);
    await pages.close();
    return pairs;
  }
}
